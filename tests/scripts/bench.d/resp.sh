# The section `resp` of tests/bench, whose functions and variables it uses.

resp_keys=1000
resp_value_bytes=100

# The first of some free ports. It ends in 0, as start_cache appends a digit.
resp_ports() (
  source tests/scripts/helpers.sh
  until first=$(free_ports) && ((first % 10 == 0)); do :; done
  echo "$first"
)

resp_start_redis() {
  mkdir "$work/redis-$1"
  redis-server --port "$1" --bind 127.0.0.1 --save '' --appendonly yes --appendfsync everysec --dir "$work/redis-$1" \
    >"$work/redis-$1.log" 2>&1 &
  pids+=($!)
  until_ok redis-cli -p "$1" ping
}

# The keys that redis-benchmark draws from.
resp_key_names() { seq -f 'key:%012.0f' 0 $((resp_keys - 1)); }

resp_fill() {
  resp_key_names | sed "s/\$/ $(printf "%0${resp_value_bytes}d" 0)/" | xargs -n 200 redis-cli -p "$1" mset >/dev/null
}

# redis-benchmark would count misses as well.
resp_all_hit() {
  local port found
  for port in "$@"; do
    found=$(resp_key_names | xargs -n 100 redis-cli -p "$port" mget | grep -c '^00*$' || true)
    ((found == resp_keys)) || { say "port $port has $found of $resp_keys keys"; return 1; }
  done
}

# Rate, and p50 in milliseconds. Usage: resp_load PORT REQUESTS OPTION…
resp_load() {
  redis-benchmark -p "$1" -n "$2" -d "$resp_value_bytes" --csv "${@:3}" | awk -F'"' 'NR == 2 { print $4, $10 }'
}

# CPU time of these processes so far, in microseconds.
resp_cpu() {
  local pid
  for pid in "$@"; do usage "$pid" | sed -n 1p; done | awk -v hz="$(getconf CLK_TCK)" '{ sum += $1 } END { printf "%.0f\n", sum * 1e6 / hz }'
}

# One turn of one server: printed, and its rate, p50 and CPU time kept. Usage: resp_turn NAME REQUESTS|SECONDSs OPTION…
resp_turn() {
  local name=$1 count=$2 before measured working
  # redis-benchmark has no duration.
  if [[ $count == *s ]]; then count=$(resp_load "${ports[$name]}" 20000 "${@:3}" | awk -v s="${count%s}" '{ printf "%.0f", $1 * s * 1.1 }'); fi
  read -ra working <<<"${processes[$name]}"
  before=$(resp_cpu "${working[@]}")
  measured=$(resp_load "${ports[$name]}" "$count" "${@:3}")
  echo "$measured $(($(resp_cpu "${working[@]}") - before))" | awk -v n="$count" '{ print $1, $2, $3 / n }' | tee -a "$work/turns-$name" |
    awk -v what="round $round  $name ${*:3}" '{ printf "%s ops/s=%.0f p50=%.3fms cpu=%.2fus\n", what, $1, $2, $3 }'
}

# Redis, or the `baseline`, and those of ours in turns, then the ratios of the medians. Usage: resp_compare 'NAME…' REQUESTS OPTION…
resp_compare() {
  local ours name round column baseline=${baseline:-redis}
  read -ra ours <<<"$1"
  rm -f "$work"/turns-*
  for round in $(seq "$rounds"); do
    for name in "$baseline" "${ours[@]}"; do resp_turn "$name" "${@:2}"; done
  done
  for name in "${ours[@]}"; do
    for column in 1 2 3; do
      cut -d' ' -f"$column" "$work/turns-$name" | median
      cut -d' ' -f"$column" "$work/turns-$baseline" | median
    done | paste -s | awk -v what="${*:3}  $name/$baseline" '
      function ratio(a, b) { return b > 0 ? sprintf("%.2fx", a / b) : "unknown" }
      { printf "ratio    %s rate %s (medians %.0f and %.0f), p50 %s (%.3f and %.3f ms), CPU a request %s (%.2f and %.2f us)\n",
          what, ratio($1, $2), $1, $2, ratio($3, $4), $3, $4, ratio($5, $6), $5, $6 }'
  done
}

# Hits at the first so many nodes at once. Prints their rate in all, then for each node its CPU time: for a request if it
# has load, else as a percentage of a core.
resp_spread_turn() {
  local loaded=$1 count=$2 at before=() loads=() began took
  for at in 0 1 2; do before+=("$(resp_cpu "${raft_nodes[at]}")"); done
  began=${EPOCHREALTIME/./}
  for ((at = 0; at < loaded; at++)); do
    resp_load $((ports[node] + at)) "$count" -t get -r "$resp_keys" -c 64 "${@:3}" >/dev/null &
    loads+=($!)
  done
  for at in "${loads[@]}"; do wait "$at"; done
  took=$((${EPOCHREALTIME/./} - began))
  for at in 0 1 2; do echo $(($(resp_cpu "${raft_nodes[at]}") - before[at])); done | awk -v loaded="$loaded" -v n="$count" -v took="$took" '
    BEGIN { printf "%f", loaded * n * 1e6 / took } { printf " %f", NR <= loaded ? $1 / n : $1 * 100 / took } END { print "" }'
}

# What each node adds. With fewer than six cores the generators and the nodes take them from each other: then the CPU time
# of a request says more than the rate. Usage: resp_spread REQUESTS OPTION…
resp_spread() {
  local loaded round column alone
  rm -f "$work"/spread-*
  for round in $(seq "$rounds"); do
    for loaded in 1 2 3; do resp_spread_turn "$loaded" "$@" >>"$work/spread-$loaded"; done
  done
  alone=$(cut -d' ' -f1 "$work/spread-1" | median)
  for loaded in 1 2 3; do
    for column in 1 2 3 4; do cut -d' ' -f"$column" "$work/spread-$loaded" | median; done |
      awk -v loaded="$loaded" -v alone="$alone" -v options="${*:2}" '
        NR == 1 { printf "spread   %s  load on %d: %.0f/s, %.2fx of one", options, loaded, $1, $1 / alone; next }
        { printf NR - 1 <= loaded ? "; node %d %.2f us a request" : "; node %d idle at %.1f %% of a core", NR - 1, $1 }
        END { print "" }'
  done
}

resp_hits() {
  local requests=${BENCH_REQUESTS:-500000}
  resp_compare node "$requests" -t get -r "$resp_keys" -c 64
  resp_compare node $((requests * 8)) -t get -r "$resp_keys" -c 64 -P 16
  # redis-benchmark counts latency in steps of 8 us. With one connection the rate is the finer measure.
  resp_compare node $((requests / 5)) -t get -r "$resp_keys" -c 1
  resp_spread "$requests" -P 1
  resp_spread $((requests * 8)) -P 16
}

section_resp() {
  need redis-server redis-server
  need redis-benchmark redis-tools
  # start_cache sees these, so that the nodes of the section `cache` keep their own files.
  local work=$work/resp cache_nodes
  local earlier=${#pids[@]} first raft_nodes kinds
  local -A ports processes
  mkdir "$work"
  first=$(resp_ports)
  resp_start_redis "$first"
  ports[redis]=$first processes[redis]=${pids[-1]}
  start_cache $((first / 10))
  raft_nodes=("${pids[@]: -3}")
  ports[node]=$((first + 1)) processes[node]=${raft_nodes[0]}
  # A set is the work of all nodes.
  ports[all-nodes]=${ports[node]} processes[all-nodes]=${raft_nodes[*]}

  resp_fill "$first"
  resp_fill "${ports[node]}"
  resp_all_hit $(seq "$first" $((first + 3)))
  resp_hits
  resp_all_hit $(seq "$first" $((first + 3)))

  resp_compare all-nodes "${seconds}s" -t set -r 100000 -c 64
  resp_compare all-nodes "${seconds}s" -t incr -c 64
  resp_compare all-nodes "${seconds}s" -r 1000000000 -c 64 get absent:__rand_int__
  kinds=("${pids[@]:earlier}")
  stop_kinds
  pids=("${pids[@]:0:earlier}")
}
