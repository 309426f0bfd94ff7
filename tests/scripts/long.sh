# The parts of `tests/run --long`.

parts=(api releases properties promises seldom mutants runner redis7 valkey redis8 doors generated macos contract doctor losses containers memory backlog systemd kubernetes peers sim1 sim2 sim3 sim4 members soak deployment{6,7})

with_server() {
  local folder
  if [[ $1 == redis7 ]]; then folder=$(dirname "$(command -v redis-server)"); else folder=$(tests/scripts/servers "$1"); fi
  DSYNC_FAILOVERS=20 store_on "$folder" -E "$store"
}

# With Raft's own checks of its invariants. They compute for hours, so the longer build of `dist` pays.
simulate() {
  DSYNC_SIM_TIMES=${DSYNC_SIM_TIMES:-10} nextest --cargo-profile dist --test sim -E "$1" \
    --config=profile.release.package.{openraft,validit}.debug-assertions=true
}

losses() {
  DSYNC_QUEUE_SEEDS=960 nextest -E 'test(/^queue::redis_model::long::short_scans::/)'
  BENCH_PROFILE=release tests/bench served
}

# With seeds that are drawn: a failure prints its case.
properties() {
  local -x PROPTEST_RNG_SEED=$SRANDOM
  say "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
  nextest -E 'not package(/^dsync-(tests|sim)$/) | binary(=fuzz) | test(/^(storage|node::basic::config)::/)'
}

redis_programs() {
  require redis_programs need_packages 'ruby ruby-sidekiq ruby-actioncable' ruby -e 'gem "sidekiq"; gem "actioncable"'
  # shellcheck disable=SC2016 # the variable is PHP's
  require redis_programs need_packages 'php-cli php-redis php-nrk-predis php-laravel-framework php-symfony-cache php-symfony-lock' \
    php -r 'new Redis(); foreach (["Predis", "Illuminate", "Symfony/Component/Cache", "Symfony/Component/Lock"] as $it) require "$it/autoload.php";'
  require redis_programs need_packages 'nodejs node-redis' test -d /usr/share/nodejs/redis
  require redis_programs need_python redis-programs
  suite redis_programs/run
}

doors() {
  step "Redis clients" redis_suites
  step "users of Redis" redis_programs
  step "SQS clients" suite sqs-suite
  NODE_MIB=${NODE_MIB:-24} step "Django and pytest" suite frameworks
  step "outbox example" suite outbox/run
  report_steps
}

backlog() {
  local release
  # The last release whose jobs reserved no memory for their failure.
  release=$(tests/scripts/release f438843)
  RELEASED_DSD=$release/dsd NODE_MIB=512 BUSY_JOBS=${BUSY_JOBS:-1000000} \
    suite frameworks -s -k 'test_full_cluster or test_small_backlog or test_busy_queue'
}

generated() {
  require generated need_micromamba
  require generated need_program java default-jre-headless
  require generated need_packages golang-gopkg-validator.v2-dev test -d /usr/share/gocode/src/gopkg.in/validator.v2
  require generated need_python openapi-generator
  suite openapi/generate "${CARGO_TARGET_DIR:-target}/debug"
}

macos() {
  require macos need_rust_for_macos
  require macos need_python zigbuild
  suite macos
}

redis_suites() {
  require redis-suites need_program tclsh8.6 tcl8.6
  suite redis-suites
}

require_machines() {
  require "$1" need_root
  require "$1" need_program systemd-nspawn systemd-container
  require "$1" need_program debootstrap
  require "$1" need_program ssh-keygen openssh-client
  need_packaging_tools
}

systemd() {
  require_machines systemd
  rig systemd
}

# Usage: deployment SEED
deployment() {
  require_machines deployment
  require deployment need_program ip iproute2
  require deployment need_program mkfs.ext4 e2fsprogs
  require deployment need_program openssl
  require deployment need_server haproxy
  require deployment need_python soak
  suite soak/deployment "$latest_release" "${CARGO_TARGET_DIR:-target}/release" --seed "$1"
}

rig() {
  require "$1" need_program ip iproute2
  require "$1" need_program iptables
  suite "rigs/$1" "${CARGO_TARGET_DIR:-target}/release"
}

containers() {
  need_packaging_tools
  image
  tests/suites/packaging/packaged
  packaging_suites "${CARGO_TARGET_DIR:-target}/release"
  nextest --test containers -E 'test(/^secrets::/)'
  if command -v docker-compose >/dev/null; then
    nextest --test containers -E 'not test(/^secrets::/)'
    upgrades_in_compose
  else
    skip "Compose of the system" "needs docker-compose"
  fi
  PATH=$(tests/scripts/servers compose):$PATH
  nextest --test containers
  upgrades_in_compose
}

soak() {
  nextest --test soak
}

# The load generator of tests/bench, which no other build has.
peers() {
  BENCH_PROFILE=release BENCH_ROUNDS=1 BENCH_SECONDS=1 tests/bench headline
  cargo fmt --check --manifest-path tests/load/peers/Cargo.toml
  cargo clippy --locked --manifest-path tests/load/peers/Cargo.toml --target-dir "${CARGO_TARGET_DIR:-target}/peers" -- -D warnings
}

part() {
  case $1 in
    api) tests/suites/api; tests/suites/packaging/installed --whole ;;
    promises) DSYNC_QUEUE_SEEDS=1000 nextest -E 'test(/^queue::promises::/)' ;;
    seldom) nextest -E "$long - binary(=sim)" ;;
    mutants) tests/suites/mutants/run ;;
    runner) suite runner ;;
    redis7 | valkey | redis8) with_server "$1" ;;
    releases) suite upgrade/releases --all ;;
    contract) DSYNC_CONTRACT=all nextest --test contract ;;
    doctor) DSYNC_DOCTOR=all nextest -E 'test(/^doctor::generated::/)' ;;
    # Each has two tests, because a test computes on one core.
    sim1) DSYNC_SIM_SEEDS=480 simulate 'test(/^lock::long::seed_ranges::/)' ;;
    sim2) DSYNC_SIM_SEEDS=480 DSYNC_SIM_FROM=960 simulate 'test(/^lock::long::seed_ranges::/)' ;;
    sim3) simulate 'test(/^lock::/) - test(/^lock::long::seed_ranges::/) - test(::membership::)' ;;
    sim4) simulate 'not test(/^lock::/) - test(::membership::)' ;;
    members) DSYNC_SIM_SEEDS=200 simulate 'test(::membership::)' ;;
    memory) tests/suites/rigs/memory.py "${CARGO_TARGET_DIR:-target}/release" ;;
    kubernetes) rig kubernetes ;;
    deployment?) deployment "${1#deployment}" ;;
    properties | doors | generated | macos | losses | backlog | containers | systemd | peers | soak) "$1" ;;
  esac
}

# A part that fails does not keep the others from running.
long() {
  local name
  (($#)) || set -- "${parts[@]}"
  for name in "$@"; do
    [[ " ${parts[*]} " == *" $name "* ]] || { echo "tests/run: there is no part $name: see tests/run --help" >&2; exit 2; }
  done
  if [[ " $* " == *" containers "* || " $* " == *" memory "* ]]; then engine; fi
  build
  if [[ " $* " =~ \ (containers|memory|systemd|kubernetes|deployment.)\  ]]; then programs_to_ship; fi
  for name in "$@"; do step "$name" part "$name"; done
  report_steps
}
