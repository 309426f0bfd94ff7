# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `wide` of tests/bench.

section_wide() {
  need redis-server redis-server
  need redis-benchmark redis-tools
  need openssl openssl
  need wrk wrk
  need node nodejs
  local beside
  read -ra beside <<<"${BENCH_BESIDE-}"
  PYTHONPATH=tests/load/bench python3 -B -m wide --rounds "$rounds" --seconds "${BENCH_SECONDS:-0.75}" \
    --rows="${BENCH_ROWS-}" --seed "${BENCH_SEED:-0}" "$target" "${beside[@]}"
}
