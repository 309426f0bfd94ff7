# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The sections `pauses` and `capacity` of tests/bench.

measure_closed_cache() {
  local beside
  read -ra beside <<<"${BENCH_BESIDE-}"
  python3 -B tests/load/bench/closed_cache.py --rounds "$rounds" "$1" "$target" "${beside[@]}"
}

section_pauses() { measure_closed_cache pauses; }
section_capacity() { measure_closed_cache capacity; }
