# shellcheck shell=bash
# Written for: 06bee12
# One Python worker serves two queues, and its module opens a metrics port when it is imported.
NODE_PORT=$PORT dsd --node-type all &
node=$!
trap 'kill "$node"; wait' EXIT
dsctl cluster wait --for all-up
cat >jobs.py <<PYTHON
import pathlib
import socket

metrics = socket.create_server(("127.0.0.1", $((PORT + 1))))


def handle(job):
    pathlib.Path(job.id).touch()
PYTHON
dsctl queue push a x --id of-a
dsctl queue push b x --id of-b
python3 -m dsync_client work jobs:handle -q a -q b --drain
[[ -e of-a && -e of-b ]]
