# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `roles` of tests/bench.

# Starts a node. The arguments are its type, its port and its JOIN.
start_joining() {
  NODE_ID=$1-$2 NODE_PORT=$2 JOIN=$3 DATA_DIR=$work/roles/$2 STORE=raft LOG_LEVEL=warn \
    "$target/dsd" --node-type "$1" >"$work/roles-$2.log" 2>&1 &
  pids+=($!)
  kinds+=($!)
}

# The memory of the nodes in MiB. Pages that processes share, such as those of the program, count once.
shared_memory() {
  local pid
  for pid in "${kinds[@]}"; do cat "/proc/$pid/smaps_rollup"; done | awk '/^Pss:/ { sum += $2 } END { printf "%.0f", sum / 1024 }'
}

# Prints: idle MiB, p99 of locks alone, p99 and rate of locks beside the queue, rate of the queue, MiB after that.
# The arguments are the types of the nodes on each of three machines.
roles_round() {
  local kinds=() nodes=() type node port=18800 load idle alone
  for type in "$@" "$@" "$@"; do nodes+=("$type:$((++port))"); done
  local -x DSCTL_ENDPOINTS
  DSCTL_ENDPOINTS=$(printf '127.0.0.1:%s\n' "${nodes[@]#*:}" | paste -sd,)
  for node in "${nodes[@]}"; do start_joining "${node%:*}" "${node#*:}" "$DSCTL_ENDPOINTS"; done
  "$target/dsctl" cluster init --timeout 30s >/dev/null
  "$target/dsctl" cluster wait --for all-up --timeout 30s >/dev/null
  idle=$(shared_memory)
  alone=$("$target/dsctl" bench lock --clients 4 --duration "${seconds}s" -o json | jq .p99_ms)
  "$target/dsctl" bench queue --clients 256 --duration "$((seconds + 2))s" -o json >"$work/roles.json" &
  load=$!
  sleep 1
  "$target/dsctl" bench lock --clients 4 --duration "${seconds}s" -o json >"$work/locks.json"
  wait "$load"
  echo "$idle $alone $(jq -r '"\(.p99_ms) \(.rate)"' "$work/locks.json") $(jq .rate "$work/roles.json") $(shared_memory)"
  stop_kinds
  rm -rf "$work/roles"
}

section_roles() {
  need jq jq
  local shape column medians
  for _ in $(seq "$rounds"); do
    roles_round all >>"$work/roles-three"
    roles_round lock queue cache >>"$work/roles-nine"
  done
  for shape in three nine; do
    medians=()
    for column in 1 2 3 4 5 6; do medians+=("$(cut -d' ' -f"$column" "$work/roles-$shape" | median)"); done
    printf 'roles    %-5s idle %.0f MiB; locks alone p99=%.1fms; beside the queue p99=%.1fms ops/s=%.0f; queue jobs/s=%.0f; then %.0f MiB\n' \
      "$shape" "${medians[@]}"
  done
}
