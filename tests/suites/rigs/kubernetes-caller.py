"""A client of the service, for tests/suites/rigs/kubernetes. Usage: TOKEN=... kubernetes-caller.py HOST CA_FILE NAME

It takes locks, pushes jobs and sets keys until SIGTERM, then looks for all that was acknowledged, and prints its counts as JSON.
Each write has a new connection and a single try, so that no retry hides a pod that gets connections after it has stopped.
"""

import http.client
import itertools
import json
import os
import signal
import ssl
import sys
import threading
import time
from collections import Counter
from contextlib import closing

host, ca_file, name = sys.argv[1:]
trust = ssl.create_default_context(cafile=ca_file)


def connect() -> http.client.HTTPSConnection:
    connection = http.client.HTTPSConnection(host, 8001, timeout=20, context=trust)
    connection.connect()
    return connection


def ask(connection: http.client.HTTPSConnection, method: str, path: str, body: str | None = None) -> tuple[int, str]:
    connection.request(method, f"/v1/{path}", body, {"Authorization": f"Bearer {os.environ['TOKEN']}"})
    answer = connection.getresponse()
    return answer.status, answer.read().decode()


def write(kind: str, item: str) -> str:
    """Makes one write, and names its outcome."""
    method, path, body = {
        "lock": ("POST", f"lock/acquire/{item}?ttl=1h&owner={item}-owner", None),
        "job": ("POST", f"queue/push/{name}", item),
        "key": ("PUT", f"cache/key/{item}", item),
    }[kind]
    outcome = "refused"
    try:
        with closing(connect()) as connection:
            outcome = "failed"
            status, detail = ask(connection, method, path, body)
        if status in (200, 201, 204):
            return "acknowledged"
    except (OSError, http.client.HTTPException) as error:
        detail = repr(error)
    print(f"{time.strftime('%T')} {kind} {item} {outcome}: {detail.strip()}", file=sys.stderr)
    return outcome


def lost(acknowledged: list[tuple[str, str]]) -> list[str]:
    with closing(connect()) as connection:
        jobs: set[str] = set()
        while True:
            status, text = ask(connection, "POST", f"queue/pop/{name}?max=100&ack=true")
            assert status == 200, text
            if not (items := json.loads(text)["items"]):
                break
            jobs.update(job["payload"] for job in items)

        def is_there(kind: str, item: str) -> bool:
            if kind == "lock":
                return f"{item}-owner" in ask(connection, "GET", f"lock/show/{item}")[1]
            return item in jobs if kind == "job" else ask(connection, "GET", f"cache/key/{item}") == (200, item)

        return [f"{kind} {item}" for kind, item in acknowledged if not is_there(kind, item)]


def main() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    outcomes = Counter(acknowledged=0, refused=0, failed=0)
    acknowledged: list[tuple[str, str]] = []
    slowest = 0.0
    for number, kind in enumerate(itertools.cycle(["lock", "job", "key"])):
        if stop.is_set():
            break
        item, begun = f"{name}-{number}", time.monotonic()
        outcome = write(kind, item)
        slowest = max(slowest, time.monotonic() - begun)
        outcomes[outcome] += 1
        if outcome == "acknowledged":
            acknowledged.append((kind, item))
        time.sleep(0.04)
    missing = lost(acknowledged)
    if missing:
        print("lost:", ", ".join(missing), file=sys.stderr)
    print(json.dumps({"calls": outcomes.total(), **outcomes, "lost": len(missing), "slowest_ms": round(slowest * 1000)}))


main()
