"""Tasks under Unix signals, and in dsctl."""

import os
import signal
from pathlib import Path

from django.tasks import default_task_backend
from dsync_client import Client
from helpers import LONG, Drain, Start, Until, dsctl, fresh, task


def test_a_failure_during_a_shutdown_uses_no_attempt(queue: str, start: Start, until: Until, tmp_path: Path) -> None:
    file = tmp_path / "pid"
    result = task("runs_a_program", queue).enqueue(str(file))
    worker = start()
    until(lambda: file.exists() and file.read_text())
    # Every process of the service gets the signal, as with systemd's default KillMode.
    worker.terminate()
    os.killpg(os.getpgid(int(file.read_text())), signal.SIGTERM)
    assert worker.wait(LONG) == 0 and fresh(result).status == "READY"
    default_task_backend.drain(queue)
    assert (fresh(result).status, fresh(result).attempts, fresh(result).errors) == ("SUCCESSFUL", 1, [])


def test_a_task_that_stops_its_worker_runs_out_of_attempts(queue: str, start: Start, until: Until, dsync: Client) -> None:
    dsync.queue(queue).create(max_attempts=1)
    result = task("stops_its_worker", queue).enqueue()
    start()
    until(lambda: fresh(result).is_finished)
    assert [error.exception_class for error in fresh(result).errors] == [KeyError]


def test_a_task_can_use_an_alarm_in_the_default_worker(queue: str, drain: Drain) -> None:
    result = task("sets_an_alarm", queue).enqueue()
    drain(code=82)
    assert fresh(result).errors[0].exception_class is TimeoutError


def test_dsctl_accepts_result_ids(queue: str, dsync: Client) -> None:
    done, failed = task("echo", queue).enqueue(), task("fails", queue).enqueue("as ordered")
    assert default_task_backend.drain(queue).dead == 1
    assert [dsctl("queue", "job", "show", queue, result.id)["state"] for result in (done, failed)] == ["done", "dead"]
    dsctl("queue", "dlq", "redrive", queue, failed.id)
    assert fresh(failed).status == "READY"
    dsctl("queue", "job", "cancel", queue, failed.id)
    assert dsync.queue(queue).stats()["ready"] == 0
    assert dsctl("queue", "job", "show", queue, failed.id)["state"] == "cancelled"
