#!/usr/bin/env bash
# What the drivers of dsctl and curl run under a lock, or for a job. Usage: command.sh hold|job|nest MODE LOCK TASKS

# A child that ends in the usual way. Under dsctl it takes its parent's lock again, and releases it.
fork() {
  if [[ -n ${DSYNC_LOCK_NAME-} ]]; then dsctl lock run "$DSYNC_LOCK_NAME" -- true; else (exit 0); fi && echo forked
}

if [[ $1 == hold ]]; then
  trap 'echo lost; exit 1' TERM
  echo "held $DSYNC_LOCK_TOKEN"
  while read -r step && [[ $step != release ]]; do
    if [[ $step == fork ]]; then fork; fi
  done
  exit 0
fi

if [[ $1 == nest ]]; then
  echo held
  read -r _
  for ((task = 0; task < $4; task++)); do
    {
      dsctl lock run "$3" "$2" --wait 600s -- bash -c 'echo entered; until [[ -e gate ]]; do sleep 0.2; done'
      if (($? == 81)); then echo deadlock; fi
    } &
  done
  wait
  exit 0
fi

echo started
payload=$(cat)
case $payload in
  fork | gate)
    if [[ $payload == fork ]]; then fork; fi
    until [[ -e gate ]]; do sleep 0.2; done
    ;;
  fail)
    printf 'é☃%.0s' {1..2000} >&2
    printf '\xff\xfe\0\n+&%%zz \xff é☃' >&2
    exit 1
    ;;
  flaky) [[ -e flaky ]] || { touch flaky; exit 1; } ;;
  crash) kill -KILL $$ ;;
  quit) kill -TERM $$ ;;
esac
echo ended
