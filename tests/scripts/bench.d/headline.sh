# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `headline` of tests/bench.

section_headline() {
  need etcd etcd-server
  need redis-server redis-server
  need redis-benchmark redis-tools
  need pg_createcluster postgresql
  local peers beside
  peers=$(peers_binary)
  read -ra beside <<<"${BENCH_BESIDE-}"
  # PostgreSQL does not run as root, so another user must reach its folder.
  chmod o+x "$work"
  python3 -B tests/scripts/bench.d/headline --generator "$peers" --rounds "$rounds" --seconds "$seconds" "$target" "${beside[@]}"
}
