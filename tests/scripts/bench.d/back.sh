# shellcheck shell=bash disable=SC2034,SC2154 # tests/bench sets the variables, and its functions read these.
# The section `back` of tests/bench.

# Three cache nodes, with files and a Redis of their own. Usage: back_start STORE POLICY
back_start() {
  local work=$work/$2-$1 peer_port cache_raft cache_redis
  mkdir "$work"
  peer_port=$(resp_ports)
  resp_start_redis "$peer_port"
  WRITE_POLICY=$2 start_cache "$1" $((peer_port / 10))
  ports[$2-$1]=$((peer_port + 1)) processes[$2-$1]=${pids[*]: -4}
}

section_back() {
  need redis-server redis-server
  need redis-benchmark redis-tools
  local store baseline kinds others=${#pids[@]}
  local -A ports processes
  for store in raft redis; do
    back_start "$store" through
    back_start "$store" back
    baseline=through-$store
    resp_compare "back-$store" 3000 -t set -r 100 -c 1
    resp_compare "back-$store" 30000 -t set -r 100 -c 64
    resp_compare "back-$store" 30000 -t set -r 100000 -c 64
    resp_compare "back-$store" 30000 -r 100 -c 64 set expires:__rand_int__ value ex 600
    # Stop this store's servers, so that they take no CPU time from the next one.
    kinds=("${pids[@]:others}")
    stop_kinds
    pids=("${pids[@]:0:others}")
  done
}
