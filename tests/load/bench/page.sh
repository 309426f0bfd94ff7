# shellcheck shell=bash disable=SC2154 # tests/bench sets the variables.
# The section `page` of tests/bench.

section_page() {
  need chromium-headless-shell chromium-headless-shell
  DSYNC_PROGRAMS=$(realpath "$target") python3 -B tests/suites/page/measure.py "${BENCH_JOBS:-1000000}" "$rounds" "$seconds"
}
