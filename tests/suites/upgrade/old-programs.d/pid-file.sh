# shellcheck shell=bash
# Written for: 06bee12
# Jobs and locked commands write the process id of dsctl to a file, so that another script can stop it later.
NODE_PORT=$PORT dsd --node-type all &
node=$!
trap 'kill "$node"; wait' EXIT
dsctl cluster wait --for all-up
# shellcheck disable=SC2016 # the command expands it
write_pid='echo "${DSYNC_DSCTL_PID:-$PPID}" >pid'
dsctl queue push jobs first

for verb in 'queue work jobs --drain' 'lock run report'; do
  read -ra words <<<"$verb"
  dsctl "${words[@]}" -- sh -c "$write_pid" &
  wait $!
  [[ $(<pid) == "$!" ]]
done
