"""The manual's Celery application, with tasks that tests steer by files in the folder STEPS.

OPTIONS adds transport options, and SETTINGS adds other settings.
"""

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery.exceptions import Reject
from manual import celery_app

app = celery_app(os.environ["NODE"])
app.conf.broker_transport_options.update(json.loads(os.environ["OPTIONS"]))
for queue in app.conf.broker_transport_options.get("predefined_queues", {}).values():
    # JSON has made texts of its keys.
    queue["backoff_policy"] = {int(attempt): delay for attempt, delay in queue.get("backoff_policy", {}).items()}
app.conf.update(json.loads(os.environ["SETTINGS"]))
STEPS = Path(os.environ["STEPS"])


@app.task(name="note")
def note(label: str) -> None:
    with (STEPS / "notes").open("a") as notes:
        print(label, file=notes)


@app.task(name="fail")
def fail() -> None:
    raise ValueError("as ordered")


@app.task(name="always_fails", autoretry_for=(ValueError,), max_retries=2, default_retry_delay=0)
def always_fails() -> None:
    note("failing")
    fail()


@app.task(name="rejects")
def rejects() -> None:
    note("rejecting")
    raise Reject(requeue=False)


@app.task(name="charge", bind=True)
def charge(task: Any, order: str, document: str, retries: int) -> tuple[str, str]:
    if task.request.retries < retries:
        raise task.retry(countdown=0)
    note(f"charge {order}")
    return order, document


@app.task(name="enlarge")
def enlarge(order: str, size: int) -> tuple[str, str]:
    return order, "x" * size


@app.task(name="receipt")
def receipt(charged: tuple[str, str]) -> None:
    note(f"receipt {charged[0]}")


@app.task(name="slow", bind=True)
def slow(task: Any, label: str, ending: str) -> None:
    """Its first run waits for the test, and then ends in the given way. A later one succeeds."""
    if (STEPS / f"{label}.go").exists():
        note(f"{label} again")
        return
    note(f"{label} begun")
    while not (STEPS / f"{label}.go").exists():
        time.sleep(0.02)
    if ending == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    elif ending == "rejected":
        raise Reject(requeue=True)
    elif ending == "failed":
        fail()
    elif ending == "retried":
        raise task.retry(countdown=0)
