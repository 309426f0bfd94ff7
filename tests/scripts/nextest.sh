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
  tests=$(awk -v pattern="^dsync-tests::($1)" '{ name = $0; sub(/ (basic|long)::/, " ", name); sub(/::(basic|long)::/, "::", name) }
    name ~ pattern' "$work/runnable")
  [[ $tests ]] || return 0
  reason=$("${@:2}") || { echo "tests/run: cannot install a requirement of the tests (${*:3:1})" >&2; exit 1; }
  [[ $reason ]] || return 0
  while read -r test; do skip "${test#dsync-tests::}" "$reason"; done <<<"$tests"
  echo "$tests" >>"$work/skipped"
  awk 'NR == FNR { skipped[$0]; next } !($0 in skipped)' "$work/skipped" "$work/runnable" >"$work/remaining"
  mv "$work/remaining" "$work/runnable"
}

# Usage: nextest ARG…      Like `cargo nextest run`. Exits with 77 if all selected tests had to be skipped.
# A test that times out is run up to $timeout_retries more times.
nextest() (
  options=()
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  selected_tests "$@" >"$work/runnable" || exit
  if [[ " $* " != *" --no-run "* ]]; then each_requirement meet_requirement; fi
  if [[ -s $work/skipped ]]; then
    [[ -s $work/runnable ]] || exit 77
    # Unlike a second -E, a default filter narrows the caller's selection. nextest counts these tests as skipped.
    # It reads a tool's default filter only from an override.
    awk 'BEGIN { printf "[[profile.default.overrides]]\nplatform = \"cfg(unix)\"\ndefault-filter = \"not (none()" }
      { printf " | (binary_id(=%s) & test(=%s))", $1, $2 } END { print ")\"" }' "$work/skipped" >"$work/skipped.toml"
    options=(--tool-config-file "dsync:$work/skipped.toml")
  fi
  export NEXTEST_RETRIES=${timeout_retries:-0}
  if ((NEXTEST_RETRIES > 0)) || [[ " $*" == *" --retries"* ]]; then
    options+=(--config "target.$(rustc --print host-tuple).runner=[\"$PWD/tests/scripts/attempt\"]")
  fi
  # Otherwise a node's first fsync would wait for what the compiler has just written.
  sync
  DSYNC_ATTEMPTS=$work cargo nextest run "${options[@]}" "$@"
)
