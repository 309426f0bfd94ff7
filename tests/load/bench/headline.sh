# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The sections `headline` and `rates` of tests/bench.

# The arguments are further options of the program.
measure_headline() {
  need redis-server redis-server
  need redis-benchmark redis-tools
  local peers beside
  peers=$(peers_binary)
  read -ra beside <<<"${BENCH_BESIDE-}"
  PYTHONPATH=tests/load/bench python3 -B -m headline \
    --generator "$peers" --rounds "$rounds" --seconds "$seconds" "$@" "$target" "${beside[@]}"
}

section_headline() {
  need etcd etcd-server
  need pg_createcluster postgresql
  # PostgreSQL does not run as root, so another user must reach its folder.
  chmod o+x "$work"
  measure_headline
}

section_rates() { measure_headline --cache; }
