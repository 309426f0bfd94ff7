# What the scripts of this folder share.

# The baseline of the API check, and where upgrades begin.
# shellcheck disable=SC2034 # the other scripts use it
latest_release=06bee12

say() { printf '== %s (%d s)\n' "$*" "$SECONDS" >&2; }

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
