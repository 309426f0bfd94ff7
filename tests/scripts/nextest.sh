# shellcheck shell=bash
# Runs nextest with the requirements of the selected tests, and retries timeouts only.

# Prints the tests that these arguments of `cargo nextest run` select, as "BINARY-ID TEST".
selected_tests() {
  local arguments=()
  while (($#)); do
    # `cargo nextest list` rejects the options that concern only a run.
    case $1 in
      --no-capture | --nocapture | --no-run | --*fail-fast | --ff | --nff | --no-output-indent | --*-progress-bar | -j?*) ;;
      -j | --jobs | --test-threads | --retries | --max-fail | --no-tests | --stress-count | --stress-duration) shift ;;
      --*status-level | --success-output | --failure-output | --show-progress | --debugger | --tracer) shift ;;
      # These would change the format of the list.
      -v | --verbose) ;;
      --color) shift ;;
      --*=*) set -- "$1" "${1%%=*}" "${1#*=}" "${@:2}" ;;
      *) arguments+=("$1") ;;
    esac
    shift
  done
  NEXTEST_VERBOSE=false CARGO_TERM_COLOR=never cargo nextest list --message-format oneline "${arguments[@]}"
}

# Meets a requirement if a test in $work/runnable needs it, or moves those tests to $work/skipped.
meet_requirement() {
  local tests reason test
  tests=$(awk -v pattern="^dsync-(tests|sim)::($1)" '{ name = $0; sub(/ (basic|long)::/, " ", name); sub(/::(basic|long)::/, "::", name) }
    name ~ pattern' "$work/runnable")
  [[ $tests ]] || return 0
  reason=$("${@:2}") || { echo "tests/run: cannot install a requirement of the tests (${*:3:1})" >&2; exit 1; }
  [[ $reason ]] || return 0
  while read -r test; do skip "${test#*::}" "$reason"; done <<<"$tests"
  echo "$tests" >>"$work/skipped"
  awk 'NR == FNR { skipped[$0]; next } !($0 in skipped)' "$work/skipped" "$work/runnable" >"$work/remaining"
  mv "$work/remaining" "$work/runnable"
}

# Installs what the selected tests need, so that nothing is installed once any of them runs. Usage: install_for ARG…
install_for() (
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  # The run itself reports the tests that it skips.
  # shellcheck disable=SC2329 # meet_requirement calls it
  skip() { :; }
  selected_tests --ignore-default-filter "$@" >"$work/runnable"
  each_requirement meet_requirement
)

# Reads lines of "BINARY-ID TEST", and prints the command that runs those tests.
command_for_tests() {
  local binary test targets=() names=()
  while read -r binary test; do
    case $binary in
      */*) targets+=("--bin=${binary##*/}") ;;
      *::*) targets+=("--test=${binary#*::}") ;;
      *) targets+=(--lib) ;;
    esac
    names+=("$test")
  done
  echo "$(test_settings)tests/run -- $(printf '%s\n' "${targets[@]}" | sort -u | xargs) -- --exact ${names[*]}"
}

# Usage: nextest ARG…      Like `cargo nextest run`, but among the tests of all tiers. Exits with 77 if all selected
# tests had to be skipped. A test that times out is run up to $timeout_retries more times.
nextest() (
  set -- --ignore-default-filter "$@"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  selected_tests "$@" >"$work/runnable" || exit
  if [[ " $* " != *" --no-run "* ]]; then each_requirement meet_requirement; fi
  if [[ -s $work/skipped ]]; then
    [[ -s $work/runnable ]] || exit 77
    if [[ " $* " != *" -- "* ]]; then set -- "$@" --; fi
    while read -r _ test; do set -- "$@" --skip "$test"; done <"$work/skipped"
  fi
  # Otherwise a node's first fsync would wait for what the compiler has just written.
  sync
  status=0
  DSYNC_ATTEMPTS=$work NEXTEST_RETRIES=${timeout_retries:-0} cargo nextest run "$@" || status=$?
  if compgen -G "$work/*.failed" >/dev/null; then suggest_repeat "$(sort "$work"/*.failed | command_for_tests)"; fi
  exit "$status"
)
