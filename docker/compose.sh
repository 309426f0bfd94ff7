# shellcheck shell=bash
# What the scripts of this folder need to find a Compose stack. COMPOSE is the command, COMPOSE_FILE and
# COMPOSE_PROJECT_NAME are those of Compose.

export COMPOSE_FILE=${COMPOSE_FILE:-$(dirname "${BASH_SOURCE[0]}")/docker-compose.yml}

if [[ -z ${COMPOSE-} ]]; then
  # Version 2 can replace the containers of version 1, and works with every engine.
  if docker compose version >/dev/null 2>&1; then COMPOSE='docker compose'; else COMPOSE=docker-compose; fi
fi

compose() { $COMPOSE "$@"; }

# The ids of the containers of a service, also of stopped ones, without those of `run`.
containers() {
  local ids
  ids=$(compose ps --all --quiet "$1") || return
  [[ -n $ids ]] || return 0
  # shellcheck disable=SC2086 # one word for each id
  docker inspect --format '{{index .Config.Labels "com.docker.compose.oneoff"}} {{.Id}}' $ids | sed -n 's/^False //p'
}
