"""Drives the Celery application of workshop.py."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from manual import celery_app, create_queue


class Shop:
    """A producer and a worker of workshop.py, for one queue."""

    def __init__(self, node: str, queue: str, steps: Path) -> None:
        self.node, self.queue, self.steps = node, queue, steps
        self.app = celery_app(node)
        self.settings: dict[str, object] = {}
        self.worker: subprocess.Popen[bytes] | None = None
        (steps / "notes").touch()

    def configure(self, options: dict[str, object]) -> None:
        self.app.conf.broker_transport_options.update(options)

    def keep_failed_tasks(self) -> None:
        """Gives the worker the setting that earlier releases recommended to everybody."""
        self.settings["task_acks_on_failure_or_timeout"] = False

    def use_earlier_recipe(self) -> None:
        """Sets up the queue and the worker as earlier releases recommended."""
        create_queue(self.node, self.queue)
        self.by_http("defaults", "lease=30m&max_attempts=20", b"")
        self.keep_failed_tasks()

    def start_worker(self, as_printed: bool = False) -> None:
        options = json.dumps({} if as_printed else {**self.app.conf.broker_transport_options, "wait_time_seconds": 1})
        variables = {**os.environ, "NODE": self.node, "OPTIONS": options, "STEPS": str(self.steps), "C_FORCE_ROOT": "1"}
        variables["SETTINGS"] = json.dumps(self.settings)
        command = [sys.executable, "-m", "celery", "-A", "workshop", "worker", "--queues", self.queue, "--concurrency", "1"]
        self.worker = subprocess.Popen(command, cwd=Path(__file__).parent, env=variables)

    def close(self) -> None:
        self.app.close()
        if self.worker:
            # Its child ends with it.
            self.worker.kill()
            self.worker.wait()

    def send(self, task: str, *arguments: str, **options: object) -> None:
        self.app.send_task(task, arguments, **{"queue": self.queue, **options})

    def signature(self, task: str, *arguments: str) -> Any:
        return self.app.signature(task, arguments, queue=self.queue, immutable=True)

    def notes(self) -> list[str]:
        return (self.steps / "notes").read_text().splitlines()

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 60
        while not condition():
            assert self.worker and self.worker.poll() is None, "the worker has ended"
            assert time.monotonic() < deadline, self.notes()
            time.sleep(0.02)

    def wait_for(self, note: str) -> None:
        self.wait_until(lambda: note in self.notes())

    def wait_for_acks(self, total: int) -> None:
        self.wait_until(lambda: self.by_http("stats")["totals"]["acked"] >= total)

    def wait_until_empty(self) -> None:
        """Waits until the queue has nothing that could be delivered again."""

        def is_empty() -> bool:
            stats = self.by_http("stats")
            return bool(stats["ready"] + stats["leased"] + stats["delayed"] == 0)

        self.wait_until(is_empty)

    def redrive(self) -> None:
        address = self.node.removeprefix("http://")
        subprocess.run([os.environ["DSCTL"], "-e", address, "queue", "dlq", "redrive", self.queue, "--all"], check=True)

    def begin(self, label: str, ending: str) -> None:
        self.send("slow", label, ending)
        self.wait_for(f"{label} begun")

    def end(self, label: str) -> None:
        (self.steps / f"{label}.go").touch()

    def still_works(self, label: str) -> None:
        """The worker takes this task only when it has settled the one before."""
        self.send("note", label)
        self.wait_for(label)

    def by_http(self, verb: str, query: str = "", body: bytes | None = None) -> Any:
        with urllib.request.urlopen(f"{self.node}/v1/queue/{verb}/{self.queue}?{query}", body) as response:
            return json.load(response)
