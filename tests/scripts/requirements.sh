# shellcheck shell=bash
# What tests need besides Rust, and how to get it. A test fails if it is run without something that it needs. With an
# entry here, tests/run installs the requirement when the test is selected, or else reports the test as skipped.

# Calls `$1 TESTS CHECK…` for each requirement. TESTS is a regular expression for "PROGRAM MODULE::TEST", without
# the modules `basic` and `long`, so that a test keeps its requirements in any tier.
# A test that starts a Redis with the harness needs no entry, because the harness fetches it.
each_requirement() {
  local visit=$1
  local manual='e2e (docs::(documents|guides|manual|manual_start|shell_recipes)|security::secrets|queue::redis_backups)::'
  local scenarios='contract rule_'
  local networks="$scenarios|e2e (node::networks::|raft::slow_disks::.*large_packets|node::three_machines::(plain|a_member)|node::operators::(doctor_checks_the_env|a_read_only_disk)|doctor::(slowness::a_lossy_link|restoring::one_command_starts)|docs::kubernetes::|docs::manual_start::|http::bursts::(a|silent)|cli::shell_doubts::without_a_cluster)"
  local libraries='e2e resp::libraries::the_libraries_of_python' tls_clients='e2e http::closed::usual_clients'
  local copied_clients='e2e http::(quick|closed)::go_and_node'
  local rails='e2e resp::libraries::(rails|redis_rb)_'

  $visit 'e2e (node::lifecycle::the_advice_after_a_start_as_root|cli::shell_owners::a_command_of_another_user|cli::shell_leftovers::the_lock_is_kept_for)' need_root
  $visit 'e2e node::lifecycle::(a_full_disk_ends|a_disk_without_inodes)' need_mount
  $visit "$networks|faults small_disks|integration storage::log_damage::a_full_disk|e2e (cli::shell_matrix::|cli::shell_owners::as_the_first|cli::shell_strangers::containers)" need_namespaces
  $visit "$networks" need_program ip iproute2
  $visit "$networks" need_program iptables

  $visit "$manual|$scenarios|e2e node::networks::the_name_of_redis" need_server redis-server redis
  $visit "$scenarios|e2e http::(proxies::|bursts::a_closed)" need_server nginx
  $visit "$scenarios|e2e http::(proxies::|sqs::celery_runs)" need_server haproxy
  $visit 'e2e (node::alerts::|node::observability::the_documentation|raft::replicas::(.*_node_with_another_state|two_nodes_that_differ))' need_server promtool

  $visit "$manual|$scenarios|e2e (lock::levels::|cli::shell_leftovers::|cli::shell_strangers::a_shell_releases|cli::shell_doubts::lines_are_jobs|http::(quick::curl|frozen::the_recipe|interrupted_recipes))" need_program jq
  $visit "$manual|$scenarios|e2e (raft::growing|docs::kubernetes|http::(closed|proxies|probes))::" need_program curl
  $visit 'e2e (admission::table::(every_operation|the_metrics)|security::closed::metrics|http::(quick::curl|frozen::the_recipe|interrupted_recipes|locks::(a_lock_is_taken_by_one_curl|two_hosts)))' need_program curl
  $visit "$tls_clients" need_program wget
  $visit 'e2e (cli::shell_matrix|docs::shell_recipes)::' need_program make
  $visit 'e2e cli::shells::zsh' need_program zsh
  $visit 'e2e cli::shells::fish' need_program fish
  $visit 'e2e cli::shells::man' need_program man man-db
  $visit 'e2e queue::redis_durability::' need_program strace
  $visit 'e2e queue::schedules::|sim lock::one_seed_gives|e2e doctor::(machine::a_wrong_clock|work::a_schedule_that_ran)' need_faketime
  $visit 'faults lock::wall_clocks|e2e (node::logs::a_line_is_as_old|node::peers::a_node_that_moves_while)' need_faketime

  $visit "$manual|$tls_clients|e2e (node::networks::the_python|http::(python::|page::|quick::python|input::too_much))" need_program python3
  $visit 'e2e http::(generated|verbs)::' need_python openapi
  $visit "$scenarios|$libraries|e2e resp::libraries::(chaos::)?django" need_python redis-clients
  $visit "$libraries" need_python redis-py5
  $visit 'soak |e2e http::sqs::' need_python sqs-clients
  $visit "$libraries|$tls_clients" need_program node nodejs
  $visit "$scenarios|$copied_clients" need_conda node20
  $visit "$scenarios|$copied_clients" need_go
  $visit "$libraries" need_packages node-redis test -d /usr/share/nodejs/redis
  $visit "$rails" need_packages 'ruby ruby-activesupport ruby-redis' ruby -e 'gem "activesupport"; gem "redis"'
  # The package php would bring a web server.
  $visit "$rails" need_packages 'php-cli php-nrk-predis' php -r 'require "Predis/autoload.php";'
  $visit 'e2e http::(closed|quick)::java' need_program javac default-jdk-headless
  $visit 'e2e http::page::the_page_shows_the_failure' need_program node nodejs
  $visit 'e2e http::page::the_page_shows_the_failure' need_program php php-cli
  $visit 'e2e http::page::' need_program chromium-headless-shell 'chromium-headless-shell fonts-dejavu-core'
}

# Each check below prints nothing if the requirement is met, and a reason to skip if it cannot be met on this machine.
# It fails if an installation does, so that a network error does not turn tests off.

as_root() {
  if [[ $EUID -eq 0 ]]; then "$@"; else sudo -n "$@"; fi
}

has_program() { PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null; }

need_root() { ((EUID == 0)) || echo "needs root"; }

need_rust_for_macos() { rustup target add aarch64-apple-darwin >/dev/null 2>&1 || echo "needs rustup, and the target aarch64-apple-darwin"; }

need_mount() { unshare --mount mount -t tmpfs none /tmp 2>/dev/null || echo "needs permission to mount a file system"; }

need_namespaces() {
  unshare --map-root-user --net --pid --fork --mount-proc true 2>/dev/null || echo "needs permission to create user namespaces"
}

# Usage: need_packages 'PACKAGE…' PROBE…      The packages are installed unless the probe succeeds.
need_packages() (
  local packages
  read -ra packages <<<"$1"
  if "${@:2}" >/dev/null 2>&1; then return; fi
  if ! has_program apt-get || ! as_root true 2>/dev/null; then
    echo "needs packages that only root can install: apt-get install $1"
    return
  fi
  say "installing $1"
  as_root apt-get update -qq >&2 || return
  # For example, Ubuntu has Chromium only as a snap.
  if ! apt-get install --simulate "${packages[@]}" >/dev/null 2>&1 && apt-cache policy apt | grep 'Packages$' >/dev/null; then
    echo "needs packages that this distribution does not offer: $1"
    return
  fi
  as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" </dev/null >/dev/null
)

# Usage: need_program PROGRAM ['PACKAGE…']
need_program() { need_packages "${2:-$1}" has_program "$1"; }

need_faketime() { need_packages faketime compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1'; }

# Usage: need_server PROGRAM [NAME]      NAME is for tests/scripts/unpack.
need_server() {
  if has_program "$1"; then return; fi
  if has_program apt-get; then tests/scripts/unpack "${2:-$1}" >/dev/null; else echo "needs $1"; fi
}

need_micromamba() { has_program micromamba || echo "needs micromamba to install programs from conda-forge"; }

# Usage: need_python NAME      NAME is for tests/scripts/servers.
need_python() {
  local reason
  reason=$(need_packages python3-venv python3 -c 'import ensurepip') || return
  if [[ $reason ]]; then
    echo "$reason"
  elif ! python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))'; then
    echo "needs Python 3.11 or later"
  elif [[ $1 == django6 || $1 == soak ]] && ! has_program micromamba && ! python3 -c 'import sys; sys.exit(sys.version_info < (3, 12))'; then
    echo "needs Python 3.12 or later, or micromamba to install it"
  else
    tests/scripts/servers "$1" >/dev/null
  fi
}

# Usage: need_conda NAME      NAME is for tests/scripts/servers.
need_conda() {
  if has_program micromamba; then tests/scripts/servers "$1" >/dev/null; else echo "needs micromamba to install $1"; fi
}

# Building the driver also fills Go's build cache, so that no test compiles the standard library.
need_go() {
  if has_program micromamba; then tests/scripts/go-driver driver >/dev/null; else echo "needs micromamba to install go"; fi
}

# Meets a requirement of a whole suite, or ends the current step as skipped. Usage: require SUITE CHECK…
require() {
  local reason
  reason=$("${@:2}") || exit 1
  if [[ $reason ]]; then
    skip "$1" "$reason"
    exit 77
  fi
}
