# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `producers` of tests/bench.

# The arguments are the nodes that receive the pushes.
measure_producers() {
  python3 -B tests/load/bench/producers.py --dsctl "$target/dsctl" --ca "$work/ca.pem" --token-file "$work/token" \
    --rounds "$rounds" --seconds "$seconds" --batches "${BENCH_BATCHES:-1,100}" "$@"
}

section_producers() {
  need jq jq
  # shellcheck disable=SC2034 # start_joining and stop_kinds use `kinds`.
  local kinds=() addresses=(127.0.0.1:1910{1,2,3}) address
  local -x CLUSTER_SECRET_FILE=$work/secret DSCTL_ENDPOINTS
  DSCTL_ENDPOINTS=$(IFS=, && echo "${addresses[*]}")
  "$target/dsctl" init --secret "$CLUSTER_SECRET_FILE" --no-context --quiet >/dev/null
  for address in "${addresses[@]}"; do start_joining all "${address#*:}" "$DSCTL_ENDPOINTS"; done
  "$target/dsctl" cluster init --timeout 30s >/dev/null
  "$target/dsctl" cluster wait --for all-up --timeout 30s >/dev/null
  "$target/dsctl" ca >"$work/ca.pem"
  "$target/dsctl" token create producers --role writer --quiet -o name >"$work/token"
  echo "producers at three nodes"
  measure_producers "${addresses[@]}"
  # Every lock request needs the leader, so this is the worst node for the producers to choose.
  echo "producers at the lock leader"
  address=$("$target/dsctl" raft leader --role lock -o json | jq -r .leader.address)
  measure_producers "$address"
  stop_kinds
  rm -rf "$work/roles"
}
