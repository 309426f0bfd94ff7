"""A Celery application whose tasks test_celery.py steers by files in the folder STEPS. OPTIONS has those of its transport."""

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery
from celery.exceptions import Reject

app = Celery("workshop", broker=os.environ["BROKER"])
app.conf.broker_transport_options = json.loads(os.environ["OPTIONS"])
for queue in app.conf.broker_transport_options.get("predefined_queues", {}).values():
    # JSON has made texts of its keys.
    queue["backoff_policy"] = {int(attempt): delay for attempt, delay in queue.get("backoff_policy", {}).items()}
app.conf.task_acks_late = app.conf.task_reject_on_worker_lost = True
app.conf.task_acks_on_failure_or_timeout = False
# So that it does not poll while its one task runs.
app.conf.worker_concurrency = app.conf.worker_prefetch_multiplier = 1
STEPS = Path(os.environ["STEPS"])


@app.task(name="note")
def note(label: str) -> None:
    with (STEPS / "notes").open("a") as notes:
        print(label, file=notes)


@app.task(name="fail")
def fail() -> None:
    raise ValueError("as ordered")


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
