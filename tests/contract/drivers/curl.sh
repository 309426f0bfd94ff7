#!/usr/bin/env bash
# The driver of curl: the recipes of docs/clients/curl.md, as they stand there.
# shellcheck disable=SC2154,SC2016
source <(awk '/^```/{ code = /^```bash/; next } code' "${BASH_SOURCE%/*}/../../../docs/clients/curl.md")
IFS=, read -ra nodes <<<"$NODES"
owner=$OWNER DS_TIMEOUT=${TIMEOUT-}
command=(bash "${BASH_SOURCE%/*}/command.sh")

failed() { echo "failed $outcome $status $answer" | head -n 1; }

echo ready
read -r _
case $1 in
  hold)
    with_lock "$2" "$3" "$4" "${command[@]}" hold
    case $? in
      0) echo released ;;
      75) echo refused ;;
      80) echo lost ;;
      130) echo cancelled ;;
      *) failed ;;
    esac
    ;;
  push)
    id=${4-}
    while :; do
      if push "$2" "$3" "$id"; then echo pushed; else failed; fi
      read -r _ || break
    done
    ;;
  batch)
    jobs=$(jq -n --argjson count "$3" '{jobs: [range($count) | {payload: "ok"}]}')
    if ask "queue/push-batch/$2" -d "$jobs"; then
      echo pushed
    elif [[ $(field .outcome) == 'done' ]] && (($(field .failed) > 0)); then echo partly; else failed; fi
    ;;
  reuse)
    DS_KEY=$(new_key)
    for which in first second; do
      if [[ $2 == lock ]]; then request=("lock/acquire/$3-$which"); else request=("queue/push/$3" -d "$which"); fi
      if ask "${request[@]}"; then echo 'done'; else failed; fi
    done
    ;;
  work) work "$2" "$3" "${command[@]}" job ;;
  drain) DS_DRAIN=1 work "$2" "$3" "${command[@]}" job ;;
esac
