# shellcheck shell=bash
# Runs named steps, and reports each as passed, skipped or failed.

reset_steps() { step_results=() step_skips=() step_repeats=() steps_failed=0 steps_passed=0; }
reset_steps

# Usage: step NAME COMMAND…      A step that exits with 77 has tested nothing. Later steps run even after a failure.
step() {
  local name=$1 started=$SECONDS status result skips repeats file
  shift
  say "$name"
  file=$(mktemp)
  touch "$file.repeat"
  # Not to the left of `||`, where `set -e` would have no effect.
  set +e
  (
    set -e
    # A step may consist of steps, with a report of their own.
    reset_steps
    DSYNC_SKIPPED=$file DSYNC_REPEAT=$file.repeat "$@"
  )
  status=$?
  set -e
  mapfile -t skips <"$file"
  if [[ ${DSYNC_SKIPPED-} ]]; then cat "$file" >>"$DSYNC_SKIPPED"; fi
  mapfile -t repeats <"$file.repeat"
  rm "$file" "$file.repeat"
  # dsctl exits with 77 too, so the code alone does not prove a skip.
  if ((status == 77 && ${#skips[@]} > 0)); then
    result=skipped
  elif ((status == 0)); then
    result=passed steps_passed=$((steps_passed + 1))
    if ((${#skips[@]} > 0)); then result="passed, but skipped ${#skips[@]}"; fi
  else
    result=FAILED steps_failed=$((steps_failed + 1))
    if ((${#repeats[@]} == 0)) && [[ $(type -t "$1") == file ]]; then repeats=("$*"); fi
    step_repeats+=("${repeats[@]}")
  fi
  step_skips+=("${skips[@]}")
  step_results+=("$(printf '%6d s  %s: %s' $((SECONDS - started)) "$name" "$result")")
}

# Usage: stage NAME COMMAND…      Like a step, but a failure ends the run.
stage() {
  step "$@"
  if ((steps_failed > 0)); then report_steps || exit; fi
}

# Notes a command that repeats a failure, for the end of the report. Usage: suggest_repeat COMMAND
suggest_repeat() {
  if [[ ${DSYNC_REPEAT-} ]]; then echo "$1" >>"$DSYNC_REPEAT"; else printf 'To repeat what failed:\n%s\n' "$1" >&2; fi
}

# Prints the settings that select or change tests, as assignments for the start of a command.
test_settings() {
  local name
  for name in DSYNC_{CONTRACT,CONTRACT_CLIENTS,DOCTOR,FAILOVERS,QUEUE_SEEDS} "${!DSYNC_SIM_@}" NODE_MIB BUSY_JOBS RELEASED_DSD; do
    if [[ ${!name-} ]]; then printf '%s=%q ' "$name" "${!name}"; fi
  done
  if [[ ${PROPTEST_RNG_SEED:-1} != 1 ]]; then printf 'PROPTEST_RNG_SEED=%q ' "$PROPTEST_RNG_SEED"; fi
  # shellcheck disable=SC2016 # for the user's shell
  if [[ ${server_folder-} ]]; then printf 'PATH=%q:$PATH ' "$server_folder"; fi
}

# Prints the results. Returns 1 if a step failed, and 77 if all were skipped.
report_steps() {
  say results
  if ((${#step_skips[@]} > 0)); then printf 'SKIP %s\n' "${step_skips[@]}"; fi
  printf '%s\n' "${step_results[@]}"
  if ((${#step_repeats[@]} > 0)); then suggest_repeat "$(printf '%s\n' "${step_repeats[@]}")"; fi
  if ((steps_failed > 0)); then return 1; fi
  if ((steps_passed == 0)); then return 77; fi
}

# A step that waits for a command of tests/scripts/background. Usage: background_result FOLDER
background_result() {
  while [[ -f $1/pid ]] && kill -0 "$(<"$1/pid")" 2>/dev/null; do sleep 1; done
  cat "$1/log"
  if [[ -s $1/repeat ]]; then suggest_repeat "$(<"$1/repeat")"; fi
  say "it ran in the background for $(<"$1/seconds") s"
  return "$(<"$1/status")"
}
