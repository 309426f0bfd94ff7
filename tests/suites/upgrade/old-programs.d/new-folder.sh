# shellcheck shell=bash
# Written for: 06bee12
# A CI job starts an empty node in a new folder each time, and keeps the folders of earlier runs.
for run in first second; do
  mkdir "$run"
  (cd "$run" && NODE_PORT=$PORT exec dsd --node-type all) &
  node=$!
  trap 'kill "$node" 2>/dev/null' EXIT
  until dsctl cluster wait --for all-up --timeout 2s; do kill -0 "$node"; done
  dsctl cache set key "$run" --nx
  kill "$node"
  wait "$node"
done
trap - EXIT
