# shellcheck shell=bash
# The Docker engine and the images for the container tests.

engine() {
  if docker info >/dev/null 2>&1; then return; fi
  command -v dockerd >/dev/null || { say "no Docker engine answers: start it, then run this again"; exit 1; }
  say "starting a Docker engine"
  log=$(mktemp)
  as_root dockerd >"$log" 2>&1 &
  engine=$!
  trap 'as_root kill "$engine"; wait "$engine" || true; rm -f "$log"' EXIT
  for _ in $(seq 60); do if docker info >/dev/null 2>&1; then return; fi; sleep 1; done
  tail -n 5 "$log" >&2
  exit 1
}

# Where no image can be pulled, stand-ins for the public ones may lie beside this repository.
base_images() {
  local base
  for base in debian:bookworm-slim rust:1-slim-bookworm redis:7-bookworm; do
    docker image inspect "$base" >/dev/null 2>&1 || docker pull --quiet "$base" 2>/dev/null || {
      [[ -f ../shared/docker/base-images ]] || { say "$base can be neither found nor pulled"; exit 1; }
      say "$base cannot be pulled: building a stand-in"
      as_root bash ../shared/docker/base-images
    }
  done
}

node_image=dsync-node:$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

# The image as users build it, but for the profile: it takes a third of the time.
image() {
  local compose
  base_images
  say "the image"
  # With a name the dependencies outlive the tidying below, for the next run.
  docker build --quiet --build-arg PROFILE=quick --target dependencies -t dsync-dependencies \
    -f docker/Dockerfile.node . >&2
  if docker compose version >/dev/null 2>&1; then compose=(docker compose); else compose=(docker-compose); fi
  "${compose[@]}" -f docker/docker-compose.yml build --build-arg PROFILE=quick >&2
  docker run --rm "$node_image" sh -c 'dsd --version && dsctl --version' >&2
  optimized_image || {
    say "the programs of this machine do not run in the image: the tests use its own, which are slower and larger"
    export DSYNC_TEST_UNOPTIMIZED_IMAGE=1
  }
  # What the build left behind, and an image that this one has replaced.
  docker image prune --force --filter label=dsync.stage >/dev/null || true
}

# The last stage of the image again, with the programs that are here: ten unoptimized nodes keep two cores busy.
optimized_image() { docker/image "$node_image" "${CARGO_TARGET_DIR:-target}/release" >&2; }

need_packaging_tools() {
  require packages need_program help2man 'help2man dpkg-dev'
  require packages need_program lintian
  require packages need_packages python3-venv python3 -c 'import ensurepip'
}

# Runs the manual's single container and the release scripts. Usage: packaging_suites PROGRAMS [PYTEST_ARG…]
packaging_suites() {
  local name="one container and a release"
  # In a subshell, so that a missing requirement skips only these tests.
  (
    require "$name" need_program curl
    require "$name" need_micromamba
    require "$name" need_server redis-cli redis
    require "$name" need_server docker-registry
    require "$name" need_python containers
    DSYNC_PROGRAMS=$1 tests/scripts/isolated "$(tests/scripts/servers containers)/python" -B -m pytest -p no:cacheprovider tests/suites/packaging "${@:2}"
  ) || (($? == 77))
}

# Upgrades the stacks of each release whose programs are available.
upgrades_in_compose() {
  local release old failed=0
  for release in $(released_commits); do
    if has_shared || [[ $release == "${latest_release:?}" ]]; then
      old=$(tests/scripts/release "$release")
      tests/suites/upgrade/upgraded-in-compose "$release" "$old" "${CARGO_TARGET_DIR:-target}/release" || failed=1
    else
      skip "upgrade from $release in Compose" "needs its programs from ../shared/released"
    fi
  done
  return "$failed"
}
