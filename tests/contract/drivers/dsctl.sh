#!/usr/bin/env bash
# The driver of dsctl.
export DSCTL_ENDPOINTS=$NODES DSCTL_OWNER=$OWNER DSCTL_TIMEOUT=${TIMEOUT:+${TIMEOUT}s}
command=(bash "${BASH_SOURCE%/*}/command.sh")
said=$(mktemp)

error() { sed -n '/^{/,/^}/p' "$said" | jq -r ".error.$1"; }
failed() { echo "failed $(error outcome) $(error message)"; }
call() { dsctl -o json "$@" >"$said" 2>&1; }

echo ready
read -r _
case $1 in
  hold)
    trap 'echo cancelled' INT
    dsctl -o json lock run "$2" --ttl "$3s" --wait "$4s" -- bash -c 'exec "$@" >&3' - "${command[@]}" hold 3>&1 >"$said" 2>&1
    case $?:$(error outcome) in
      0:*) echo released ;;
      75:none) echo refused ;;
      80:*) echo lost ;;
      *) failed ;;
    esac
    cat "$said" >&2
    ;;
  nest)
    mode=--$2
    if [[ $2 == permits ]]; then mode=--permits=1/2; fi
    dsctl lock run "$3" "$mode" --wait 600s -- "${command[@]}" nest "$mode" "$4" "$5" && echo released
    ;;
  push)
    again=()
    while :; do
      if printf %s "$3" | call "${again[@]}" queue push "$2" - ${4:+"--id=$4"}; then echo pushed; else failed; fi
      read -r _ || break
      again=(--request-id "$(error request_id)")
    done
    ;;
  batch)
    if yes '{"payload": "ok"}' | head -n "$3" | call queue push "$2" - --jsonl; then
      echo pushed
    elif (($(error pushed) > 0)); then echo partly; else failed; fi
    ;;
  reuse)
    export DSCTL_REQUEST_ID=$RANDOM$RANDOM
    for which in first second; do
      if [[ $2 == lock ]]; then request=(lock acquire "$3-$which"); else request=(queue push "$3" "$which"); fi
      if call "${request[@]}"; then echo 'done'; else failed; fi
    done
    ;;
  work)
    lease=(--lease "$3s")
    if [[ $3 == - ]]; then lease=(); fi
    exec dsctl queue work "$2" "${lease[@]}" -- "${command[@]}" job
    ;;
  drain) exec dsctl queue work "$2" --lease "$3s" --drain -- "${command[@]}" job ;;
esac
