# The parts of `tests/run --long`.

# Before a release, every test has to pass at its first try.
export NEXTEST_RETRIES=0

parts=(api releases properties promises seldom mutants redis7 valkey redis8 doors contract doctor losses containers memory systemd kubernetes peers sim1 sim2 sim3 sim4 members soak)

with_server() {
  local folder
  if [[ $1 == redis7 ]]; then folder=$(dirname "$(command -v redis-server)"); else folder=$(tests/scripts/servers "$1"); fi
  build_whole
  DSYNC_FAILOVERS=20 store_on "$folder" -E "$store"
}

# With Raft's own checks of its invariants. They compute for hours, so the longer build of `dist` pays.
simulate() {
  DSYNC_SIM_TIMES=${DSYNC_SIM_TIMES:-10} cargo nextest run --cargo-profile dist --workspace --test sim -E "$1" \
    --config=profile.release.package.{openraft,validit}.debug-assertions=true
}

losses() {
  cargo nextest run --release --workspace --test small_disks
  build_whole
  DSYNC_QUEUE_SEEDS=960 DSYNC_DIRTY_KEYS=20000 run_whole -E 'test(/^redis_model::however_few/) | test(/^losses::planned_stops/)'
  BENCH_PROFILE=release tests/bench served
}

# With seeds that are drawn: a failure prints its case.
properties() {
  local -x PROPTEST_RNG_SEED=$SRANDOM
  say "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
  cargo nextest run --release --workspace --exclude dsync-tests "${unoptimized[@]}"
  build_whole
  run_whole -E 'binary(/^(node|fuzz)$/)'
}

releases() {
  if [[ -d ../shared/released ]]; then tests/suites/upgrade/releases --all; else say "no released programs: nothing is tested"; fi
}

containers() {
  image
  tests/suites/packaging/packaged
  cargo nextest run --release --workspace --test docker_secrets
  if command -v docker-compose >/dev/null; then
    cargo nextest run --release --workspace --test docker_compose --test docker_recipes "${unoptimized[@]}"
    upgrades_in_compose
  fi
  PATH=$(tests/scripts/servers compose):$PATH
  cargo nextest run --release --workspace --test 'docker_*' "${unoptimized[@]}"
  upgrades_in_compose
}

soak() {
  local release=../shared/released/$latest_release/programs.tar.xz
  if [[ -z ${DSYNC_SOAK_FROM-} && -f $release ]]; then
    DSYNC_SOAK_FROM=$(mktemp -d)
    export DSYNC_SOAK_FROM
    trap 'rm -rf "$DSYNC_SOAK_FROM"' EXIT
    tar -xf "$release" -C "$DSYNC_SOAK_FROM"
  fi
  [[ ${DSYNC_SOAK_FROM-} ]] || say "the soak begins with today's programs: DSYNC_SOAK_FROM can name a folder with those of a release"
  cargo nextest run --release --workspace --test soak --test-threads 6
}

# The load generator of tests/bench, which no other build has.
peers() {
  BENCH_PROFILE=release BENCH_ROUNDS=1 BENCH_SECONDS=1 tests/bench headline
  cargo fmt --check --manifest-path tests/scripts/peers/Cargo.toml
  cargo clippy --locked --manifest-path tests/scripts/peers/Cargo.toml --target-dir "${CARGO_TARGET_DIR:-target}/peers" -- -D warnings
}

part() {
  case $1 in
    api) tests/suites/api; tests/suites/packaging/installed --whole ;;
    promises) build_whole; DSYNC_QUEUE_SEEDS=1000 run_whole -E 'binary(=queue) & test(/^promises::/)' ;;
    seldom) build_whole; run_whole -E "$seldom" ;;
    mutants) tests/suites/mutants/run ;;
    redis7 | valkey | redis8) with_server "$1" ;;
    doors) tests/suites/redis-suites; tests/suites/sqs-suite; tests/suites/frameworks ;;
    contract) build_whole; DSYNC_CONTRACT=all run_whole -E 'binary(=contract)' ;;
    doctor) build_whole; DSYNC_DOCTOR=all run_whole -E 'binary(=doctor) & test(/^generated::/)' ;;
    # Each has two tests, because a test computes on one core.
    sim1) DSYNC_SIM_SEEDS=480 simulate 'test(/^lock::seeds_of_the_/)' ;;
    sim2) DSYNC_SIM_SEEDS=480 DSYNC_SIM_FROM=960 simulate 'test(/^lock::seeds_of_the_/)' ;;
    sim3) simulate 'test(/^lock::/) - test(/^lock::seeds_of_the_/) - test(::members_change_)' ;;
    sim4) simulate 'not test(/^lock::/) - test(::members_change_)' ;;
    members) DSYNC_SIM_SEEDS=200 simulate 'test(::members_change_)' ;;
    memory) tests/suites/rigs/memory.py "${CARGO_TARGET_DIR:-target}/release" ;;
    systemd | kubernetes) "tests/suites/rigs/$1" "${CARGO_TARGET_DIR:-target}/release" ;;
    properties | releases | losses | containers | peers | soak) "$1" ;;
  esac
}

# A part that fails does not keep the others from running.
long() {
  local name begun_at results=() status failed=0
  (($#)) || set -- "${parts[@]}"
  for name in "$@"; do
    [[ " ${parts[*]} " == *" $name "* ]] || { echo "tests/run: there is no part $name: see tests/run --help" >&2; exit 2; }
  done
  if [[ " $* " == *" containers "* || " $* " == *" memory "* ]]; then engine; fi
  programs
  for name in "$@"; do
    say "part $name"
    begun_at=$SECONDS status=passed
    # Not to the left of `||`, where `set -e` would not hold.
    set +e
    (set -e; part "$name")
    (($? == 0)) || status=FAILED failed=1
    set -e
    results+=("$(printf '%-10s %-6s %5d s' "$name" "$status" $((SECONDS - begun_at)))")
  done
  printf '%s\n' "${results[@]}"
  return "$failed"
}
