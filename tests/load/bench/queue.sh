# The sections `queue`, `growth` and `python` of tests/bench, whose functions and variables it uses.

declare -A queue_nodes queue_pids

# Sets `port` to the first of some free ones.
queue_ports() { port=$(source tests/scripts/helpers.sh && free_ports); }

# Usage: queue_start_redis PORT OPTION…
queue_start_redis() {
  mkdir "$work/redis-$1"
  redis-server --port "$1" --bind 127.0.0.1 --save '' --appendonly yes --appendfsync everysec --auto-aof-rewrite-percentage 0 \
    --dir "$work/redis-$1" "${@:2}" >"$work/redis-$1.log" 2>&1 &
  pids+=($!)
  until_ok redis-cli -p "$1" ping
}

# Three queue nodes. The Redis servers that they use are the last so many processes. Usage: queue_start NAME SERVERS SETTING…
queue_start() {
  local name=$1 servers=$2 port n all
  queue_ports
  all=("127.0.0.1:$port" "127.0.0.1:$((port + 1))" "127.0.0.1:$((port + 2))")
  for n in 0 1 2; do
    printf '%s\n' "NODE_ID=$name-$n" NODE_HOST=127.0.0.1 "NODE_PORT=$((port + n))" "DATA_DIR=$work/queue.$port.$n" LOG_LEVEL=warn \
      "PEER_ADDRESSES=${all[(n + 1) % 3]},${all[(n + 2) % 3]}" "${@:3}" >"$work/queue.$port.$n.env"
    "$target/dsd" --env-file "$work/queue.$port.$n.env" --node-type queue >"$work/queue.$port.$n.log" 2>&1 &
    pids+=($!)
  done
  queue_nodes[$name]=$(IFS=,; echo "${all[*]}")
  queue_pids[$name]=${pids[*]: -(servers + 3)}
  until_ok "$target/dsctl" -e "${all[0]}" queue create begins
}

# Both stores, and a Redis for the peers.
queue_start_stores() {
  [[ -z ${queue_nodes[raft]-} ]] || return 0
  need redis-server redis-server
  need jq jq
  local port
  queue_ports
  queue_redis=$port queue_peer=$((port + 1))
  queue_start_redis "$queue_peer"
  queue_start_redis "$queue_redis"
  queue_start redis 1 REDIS_HOST=127.0.0.1 "REDIS_PORT=$queue_redis"
  queue_start raft 0 STORE=raft
  # For some seconds after a change of the ring, nodes tell each other of every push.
  sleep 6
}

queue_start_jetstream() {
  PATH=$PATH:/usr/sbin need nats-server nats-server
  local port n
  queue_ports
  for n in 0 1 2; do
    PATH=$PATH:/usr/sbin nats-server -js -sd "$work/nats-$n" -n "nats-$n" -a 127.0.0.1 -p $((port + n)) --cluster_name bench \
      --cluster "nats://127.0.0.1:$((port + 3 + n))" --routes "nats://127.0.0.1:$((port + 3 + (n + 1) % 3))" >"$work/nats-$n.log" 2>&1 &
    pids+=($!)
    queue_pids[jetstream]+=" $!"
  done
  jetstream=127.0.0.1:$port,127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2))
  until_ok "$peers" jetstream "$jetstream" --clients 64 --seconds 1
}

# Clock ticks that each process of a cluster has used: its Redis servers, then its nodes.
queue_cpu() {
  local pid
  for pid in ${queue_pids[$1]}; do usage "$pid" | sed -n 1p; done
}

queue_file_bytes() { redis-cli -p "$queue_redis" info persistence | sed -n 's/^aof_current_size:\([0-9]*\).*/\1/p'; }

# One line of `dsctl bench queue`, with what a job has cost each process. Usage: queue_load CLUSTER NAME OPTION…
queue_load() {
  local cluster=$1 name=$1-$2 out cpu bytes jobs
  queue_cpu "$cluster" >"$work/cpu"
  bytes=$(queue_file_bytes)
  out=$("$target/dsctl" -e "${queue_nodes[$cluster]}" bench queue --size 100 --warmup 0s --duration "${seconds}s" "${@:3}" -o json)
  jobs=$(jq '[.operations, 1] | max' <<<"$out")
  cpu=$(queue_cpu "$cluster" | paste "$work/cpu" - |
    awk -v jobs="$jobs" -v hz="$(getconf CLK_TCK)" '{ printf "%.0f\n", ($2 - $1) / hz * 1e6 / jobs }' | paste -sd+)
  if [[ $cluster == redis ]]; then cpu+=" aof=$((($(queue_file_bytes) - bytes) / jobs))"; fi
  # shellcheck disable=SC2046 # numbers
  keep "$name" "$(printf 'dsync %s ops/s=%.0f p50=%.2fms p99=%.2fms errors=%s' "$name" \
    $(jq -r '[.rate, .p50_ms, .p99_ms, .errors] | map(tostring) | join(" ")' <<<"$out")) us/job=$cpu"
}

queue_round() {
  local store
  redis-cli -p "$queue_peer" flushall >/dev/null
  keep redis-list "$("$peers" redis-list "127.0.0.1:$queue_peer" --clients "$clients" --seconds "$seconds")"
  for store in redis raft; do
    queue_load "$store" workers --clients "$clients"
    queue_load "$store" plain --clients "$clients" --connections "$clients" --plain
    ((clients > 1)) || continue
    queue_load "$store" alone --clients "$clients" --connections "$clients"
    queue_load "$store" workers-100 --clients "$clients" --batch 100
    queue_load "$store" plain-100 --clients "$clients" --batch 100 --plain
  done
}

section_queue() {
  local peers clients round ours jetstream
  peers=$(peers_binary)
  queue_start_stores
  for clients in 1 64; do
    rm -f "$work"/queue-*
    for round in $(seq "$rounds"); do queue_round; done
    for ours in {redis,raft}-{workers,alone,plain,workers-100,plain-100}; do
      compare "$ours" redis-list
    done
  done
  # Apart from the rest: the Raft groups of its streams are busy while nobody uses them.
  queue_start_jetstream
  rm -f "$work"/queue-*
  for round in $(seq "$rounds"); do
    keep jetstream "$("$peers" jetstream "$jetstream" --clients "$clients" --seconds "$seconds")"
    queue_load raft workers --clients "$clients"
    queue_load raft plain --clients "$clients" --connections "$clients" --plain
  done
  for ours in raft-{workers,plain}; do compare "$ours" jetstream; done
  # shellcheck disable=SC2086 # numbers
  kill ${queue_pids[jetstream]}
}

section_growth() {
  local clients=64 round store port n masters=()
  queue_start_stores
  queue_ports
  for n in 0 1 2; do
    queue_start_redis $((port + n)) --cluster-enabled yes --cluster-port $((port + 3 + n))
    masters+=("127.0.0.1:$((port + n))")
  done
  redis-cli --cluster create "${masters[@]}" --cluster-yes >/dev/null
  queue_start cluster 3 "REDIS_CLUSTER=$(IFS=,; echo "${masters[*]}")"
  sleep 6
  rm -f "$work"/queue-*
  for round in $(seq "$rounds"); do
    for store in redis cluster raft; do
      for n in 1 1000; do queue_load "$store" "$n-queues" --clients "$clients" --plain --queues "$n"; done
    done
  done
  for store in redis cluster raft; do compare "$store-1000-queues" "$store-1-queues"; done
}

section_python() {
  local python round store kind tasks=$((seconds * 1000))
  python=$(tests/scripts/servers task-queues)/python
  queue_start_stores
  rm -f "$work"/queue-*
  measure_python() { (cd tests/load/bench && PYTHONPATH=$PWD:$PWD/../../../shared/python/src "$python" -B python_workers.py "$1" "$2" "$tasks"); }
  for round in $(seq "$rounds"); do
    for kind in celery celery-results rq; do
      redis-cli -p "$queue_peer" flushall >/dev/null
      keep "$kind" "$(measure_python "$kind" "127.0.0.1:$queue_peer")"
    done
    for store in redis raft; do
      for kind in "$store"{,-django}{,-prefetch}; do keep "$kind" "$(measure_python "$kind" "${queue_nodes[$store]}")"; done
    done
  done
  for kind in {redis,raft}{,-prefetch}; do
    awk -v kind="$kind" -v o="$(kept "$kind" 1)" -v c="$(kept celery 1)" -v r="$(kept rq 1)" \
      'BEGIN { printf "ratio    %s %.0f tasks/s: %.2fx Celery (%.0f), %.2fx RQ (%.0f)\n", kind, o, o / c, c, o / r, r }'
  done
  for kind in {redis,raft}-django{,-prefetch}; do
    awk -v kind="$kind" -v o="$(kept "$kind" 1)" -v c="$(kept celery-results 1)" \
      'BEGIN { printf "ratio    %s %.0f tasks/s: %.2fx Celery with results (%.0f)\n", kind, o, o / c, c }'
  done
}
