# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `memory` of tests/bench.

# A figure of the first of the nodes, from a file of /proc.
of_node() { awk -v key="$2:" '$1 == key { print $2 }' "/proc/${kinds[0]}/$1"; }

memory_of_a_backlog() {
  local jobs=${BENCH_JOBS:-1000000} kinds=() empty written count
  start_kind backlog queue 1890
  until_ok "$target/dsctl" raft leader --role queue
  empty=$(of_node status VmRSS)
  seq -f '{"payload": "%0200.0f"}' "$jobs" | "$target/dsctl" queue push backlog - --jsonl >/dev/null
  # Until the answers of the pushes are forgotten.
  sleep 17
  "$target/dsctl" bench queue --clients 1 --duration 2s >/dev/null
  printf 'memory   a waiting job of 200 bytes: %s bytes, %s at the peak\n' \
    $((($(of_node status VmRSS) - empty) * 1024 / jobs)) $((($(of_node status VmHWM) - empty) * 1024 / jobs))
  # The pushes have made one snapshot due, which comes after 20 000 entries.
  "$target/dsctl" bench queue --clients 1 --size 100 --duration "$((seconds * 6))s" >/dev/null
  written=$(of_node io wchar)
  count=$("$target/dsctl" bench queue --clients 1 --size 100 --duration "$((seconds * 6))s" --warmup 0s -o json | jq .operations)
  printf 'memory   written for each of %s jobs beside them: %s bytes\n' "$count" $((($(of_node io wchar) - written) / count))
  stop_kinds
}

memory_of_an_empty_queue() {
  local kinds=() rate
  start_kind busy queue 1890
  until_ok "$target/dsctl" raft leader --role queue
  rate=$("$target/dsctl" bench queue --clients 64 --size 100 --duration 3m -o json | jq '.operations / 180 | round')
  printf 'memory   an empty queue after three minutes at %s jobs a second: %s MiB at the peak\n' "$rate" $(($(of_node status VmHWM) / 1024))
  stop_kinds
}

memory_of_a_full_cache() {
  local kinds=() empty
  CACHE_MEMORY_BYTES=64MiB start_kind full cache 1890
  until_ok "$target/dsctl" cache set warm up
  empty=$(of_node status VmRSS)
  "$target/dsctl" bench cache --reads 0 --size 2000 --keys 300000 --duration "$((seconds * 2))s" >/dev/null
  printf 'memory   a full cache of 64 MiB: %s MiB more at the peak\n' $((($(of_node status VmHWM) - empty) / 1024))
  stop_kinds
}

section_memory() {
  need jq jq
  local -x DSCTL_ENDPOINTS=127.0.0.1:18901,127.0.0.1:18902,127.0.0.1:18903
  memory_of_a_backlog
  memory_of_a_full_cache
  memory_of_an_empty_queue
}
