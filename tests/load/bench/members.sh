# The section `join` of tests/bench.

# Peak resident memory of a process, in MiB.
peak() { awk '/^VmHWM/ { printf "%.0f", $2 / 1024 }' "/proc/$1/status"; }

# A node joins three queue nodes that have so many jobs, while four clients push, pop and ack in another queue.
join_with() {
  local jobs=$1 kinds=() begin took load
  local -x DSCTL_ENDPOINTS=127.0.0.1:18701,127.0.0.1:18702,127.0.0.1:18703
  start_kind "join$jobs" queue 1870
  until_ok "$target/dsctl" raft leader --role queue
  seq -f '{"payload": "%0100.0f"}' "$jobs" | "$target/dsctl" queue push backlog - --jsonl >/dev/null
  NODE_ID=newcomer NODE_PORT=18704 PEER_ADDRESSES=127.0.0.1:18701 DATA_DIR=$work/newcomer-$jobs STORE=raft LOG_LEVEL=warn \
    "$target/dsd" --node-type queue >"$work/newcomer.log" 2>&1 &
  pids+=($!)
  kinds+=($!)
  "$target/dsctl" bench queue --clients 4 --duration "$((5 + jobs / 50000))s" -o json >"$work/join.json" &
  load=$!
  sleep 2
  begin=$EPOCHREALTIME
  "$target/dsctl" cluster add newcomer --timeout 2m >/dev/null 2>&1
  took=$(((${EPOCHREALTIME/./} - ${begin/./}) / 1000))
  wait "$load"
  printf 'join     jobs=%s  %s ms; peak MiB of the members %s %s %s, of the newcomer %s; meanwhile %s\n' "$jobs" "$took" \
    $(for pid in "${kinds[@]}"; do peak "$pid" && echo; done) "$(jq -c '{p99_ms, max_ms, errors}' "$work/join.json")"
  stop_kinds
  rm -rf "$work/join$jobs"-* "$work/newcomer-$jobs"
}

section_join() {
  need jq jq
  local jobs=${BENCH_JOBS:-1000000} round
  for round in $(seq "$rounds"); do
    join_with $((jobs / 10))
    join_with "$jobs"
  done
}
