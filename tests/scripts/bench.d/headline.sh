# shellcheck shell=bash disable=SC2034,SC2154 # tests/bench sets the variables, and its functions read these.
# The section `headline` of tests/bench.

# Stops the processes from this place in the list on, so that they take no time from the next row.
headline_stop() {
  local kinds=("${pids[@]:$1}")
  stop_kinds
  pids=("${pids[@]:0:$1}")
}

headline_jobs() {
  local clients=64 peers round store
  local -A queue_nodes=()
  peers=$(peers_binary)
  queue_start_stores
  rm -f "$work"/queue-*
  for round in $(seq "$rounds"); do
    keep redis-list "$("$peers" redis-list "127.0.0.1:$queue_peer" --clients "$clients" --seconds "$seconds")"
    for store in raft redis; do queue_load "$store" alone --clients "$clients" --connections "$clients"; done
  done
  for store in raft redis; do compare "$store-alone" redis-list; done
}

section_headline() {
  local seconds=${BENCH_SECONDS:-20} lock_clients=64 others=${#pids[@]}
  section_lock
  headline_stop "$others"
  headline_jobs
  headline_stop "$others"
  resp_with resp_compare node "${seconds}s" -t get -r "$resp_keys" -c 64
}
