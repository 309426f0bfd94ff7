# What the scripts of this folder share.

# The baseline of the API check, and where upgrades begin.
# shellcheck disable=SC2034 # the other scripts use it
latest_release=5bad7b7

# Where tests/scripts/unpack puts the servers that this machine lacks.
PATH=$PATH:${XDG_CACHE_HOME:-${HOME:-$PWD}/.cache}/dsync-servers/bin

say() { printf '== %s (%d s)\n' "$*" "$SECONDS" >&2; }

# Reports a test that cannot run here, so that it is not counted as passed. A suite that has tested nothing at all
# then exits with 77. Usage: skip NAME REASON
skip() {
  printf 'SKIP %s: %s\n' "$1" "$2" >&2
  if [[ ${DSYNC_SKIPPED-} ]]; then printf '%s: %s\n' "$1" "$2" >>"$DSYNC_SKIPPED"; fi
}

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

# Whether ../shared is dsync's folder of test files. If so, a file that is missing from it is a failure, not a reason to
# skip. Any one marker is enough, so that losing a subfolder does not turn its tests off.
has_shared() {
  local marker
  for marker in released/af809c8 doors/valkey-skip.txt doors/moto-standard.txt; do
    if [[ -e $repository/../shared/$marker ]]; then return 0; fi
  done
  return 1
}

# Prints the commit of each release. A folder named format-N belongs to a format that is not released yet.
released_commits() {
  local folder
  for folder in "$repository"/tests/data/released/*/; do
    folder=$(basename "$folder")
    [[ $folder == format-* ]] || echo "$folder"
  done
}

# Fails with an explanation unless the history of this clone contains a commit.
require_commit() {
  if git -C "$repository" cat-file -e "$1^{commit}" 2>/dev/null; then return 0; fi
  if [[ $(git -C "$repository" rev-parse --is-shallow-repository 2>/dev/null) == true ]]; then
    echo "this shallow clone does not contain commit $1: run 'git fetch --unshallow'" >&2
  else
    echo "commit $1 was not found: this test needs a git clone with the history of dsync" >&2
  fi
  return 1
}

# Nine ports in a row on which nobody listens.
free_ports() {
  local first port
  while true; do
    first=$((20000 + RANDOM % 10000))
    for port in $(seq "$first" $((first + 8))); do
      if (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then continue 2; fi
    done
    echo "$first"
    return
  done
}

expect() {
  local what=$1 wanted=$2 got=$3
  if [[ $got != *"$wanted"* ]]; then
    printf '%s: wanted %s, got %s\n' "$what" "$wanted" "$got" >&2
    return 1
  fi
}
