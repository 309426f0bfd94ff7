"""Django's tasks on dsync."""

import asyncio
import os
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.tasks import default_task_backend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone
from dsync_client import Client, JobLost, JobTimedOut, Retry
from helpers import Drain, Start, Until, fresh, task


def test_a_result_is_read_by_its_id_before_and_after_the_run(queue: str, drain: Drain) -> None:
    result = task("echo", queue).using(priority=7).enqueue(1, ("é",), key={"a": None})
    doubled = asyncio.run(task("awaited", queue).aenqueue(21))
    assert len(result.id) < 64 and fresh(result) == result
    drain()
    done = fresh(result)
    assert (done.status, done.return_value) == ("SUCCESSFUL", [[1, ["é"]], {"key": {"a": None}}])
    assert (done.task, done.args, done.kwargs, done.attempts, done.errors) == (result.task, result.args, result.kwargs, 1, [])
    assert result.enqueued_at == done.enqueued_at <= done.started_at <= done.finished_at
    asyncio.run(doubled.arefresh())
    assert doubled.return_value == 42


def test_priorities_and_times_decide_the_order(queue: str, drain: Drain) -> None:
    echo, priorities = task("echo", queue), [-100, -50, -10, -2, -1, 0, 1, 2, 10, 100]
    results = [echo.using(priority=priority).enqueue() for priority in priorities]
    later = echo.using(priority=100, run_after=timezone.now() + timedelta(hours=1)).enqueue()
    past = echo.using(run_after=timezone.now() - timedelta(hours=1)).enqueue()
    drain()
    ran = sorted(map(fresh, results), key=lambda result: result.started_at)
    assert [result.task.priority for result in ran] == priorities[::-1]
    assert (fresh(later).status, fresh(later).task, fresh(past).status) == ("READY", later.task, "SUCCESSFUL")


def test_a_task_that_raises_fails_once_and_keeps_its_error(queue: str, drain: Drain, dsync: Client) -> None:
    short, long = (task("fails", queue).enqueue(text) for text in ("no such order", "ü" * 5_000 + "end"))
    log = drain(code=82)
    for result, end in ((fresh(short), "KeyError: 'no such order'"), (fresh(long), "üend'")):
        assert (result.status, result.attempts, bool(result.finished_at)) == ("FAILED", 1, True)
        assert result.errors[0].exception_class is KeyError and result.errors[0].traceback.strip().endswith(end)
    assert "path=probe.tasks.fails state=FAILED" in log and log.count("is rejected") == 2
    assert "raise KeyError(text)" in log and dsync.queue(queue).stats()["dead"] == 2


def test_a_task_can_ask_to_be_tried_again(queue: str, drain: Drain, dsync: Client) -> None:
    third, never = (task("succeeds_at", queue).enqueue(attempt) for attempt in (3, 99))
    log = drain(code=82)
    assert log.count("Retry: not yet") >= 22 and log.count("has no attempts left") == 1
    assert [job["cause"] for job in dsync.ask("GET", f"/v1/queue/dlq-list/{queue}").document["items"]] == ["failed 20 times"]
    third, never = fresh(third), fresh(never)
    assert (third.return_value, third.attempts, third.errors[0].exception_class) == (third.id, 3, Retry)
    assert (never.status, never.attempts, len(never.errors)) == ("FAILED", 20, 5)


def test_what_cannot_be_stored_is_an_error_and_large_arguments_are_not(queue: str, drain: Drain) -> None:
    with pytest.raises(TypeError):
        task("echo", queue).enqueue(object())
    with pytest.raises(InvalidTask, match="40 characters"):
        task("echo", "q" * 41)
    no_json = task("gives", queue).enqueue("object")
    with_large_arguments = task("echo", queue).enqueue("x" * 300_000)
    drain(code=82)
    assert fresh(no_json).errors[0].exception_class is TypeError
    assert fresh(with_large_arguments).return_value == [["x" * 300_000], {}]


def test_only_declared_tasks_run(queue: str, drain: Drain, dsync: Client, tmp_path: Path) -> None:
    jobs, file = dsync.queue(queue), tmp_path / "touched"
    for path in ("probe.tasks.undeclared", "os.mkdir", "this.s", "probe.missing.task", "echo", ""):
        jobs.push({"task": path, "args": [str(file)]}, max_attempts=1)
    for payload in ("text", "[]", '{"task": "probe.tasks.echo", "args": 1}'):
        jobs.push(payload)
    jobs.push({"task": "probe.tasks.awaited", "args": [2]}, id="by:hand")
    log = drain(code=82)
    assert not file.exists() and jobs.stats()["dead"] == 3
    assert log.count("there is no task") == 6 and log.count("no task of Django") == 3
    assert default_task_backend.get_result(f"by%3Ahand:{queue}").return_value == 4


def test_any_other_id_does_not_exist(queue: str, dsync: Client) -> None:
    dsync.queue(queue).push("text", id="other")
    for id in ("", ":", "123", f"nothing:{queue}", f"other:{queue}", f"a b:{queue}", "a:\n", f"{'x' * 200}:{queue}"):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(id)


def test_a_task_survives_a_killed_process(queue: str, start: Start, until: Until, tmp_path: Path) -> None:
    file = tmp_path / "pid"
    result = task("hangs_once", queue).enqueue(str(file))
    start("--lease", "10m")
    until(lambda: file.exists() and file.read_text())
    running = fresh(result)
    assert (running.status, running.attempts, bool(running.started_at), fresh(result)) == ("RUNNING", 1, True, running)
    os.kill(int(file.read_text()), signal.SIGKILL)
    until(lambda: fresh(result).is_finished)
    assert (fresh(result).return_value, fresh(result).errors[0].exception_class) == (2, JobLost)


def test_a_stop_costs_no_attempt(queue: str, start: Start, drain: Drain, until: Until, tmp_path: Path) -> None:
    file = tmp_path / "pid"
    result = task("hangs_once", queue).enqueue(str(file))
    worker = start("--stop-timeout", "0.2", "--lease", "10m")
    until(file.exists)
    worker.terminate()
    assert worker.wait(60) == 0 and fresh(result).status == "READY"
    drain()
    assert fresh(result).return_value == 1


def test_a_task_is_ended_at_its_time_limit(queue: str, start: Start, until: Until, tmp_path: Path) -> None:
    result = task("hangs_once", queue).enqueue(str(tmp_path / "pid"))
    start("--time-limit", "4", "--lease", "10m")
    until(lambda: fresh(result).is_finished)
    assert (fresh(result).return_value, fresh(result).errors[0].exception_class) == (2, JobTimedOut)


def test_threads_wait_for_a_module_that_is_being_imported(queue: str, drain: Drain, dsync: Client) -> None:
    dsync.queue(queue).push_many([{"task": "probe.slow_import.late"}] * 4)
    drain("--threads", "4")
    assert dsync.queue(queue).stats()["totals"]["acked"] == 4


def test_a_test_drains_in_its_own_process(queue: str) -> None:
    result = task("awaited", queue).enqueue(1)
    setup_test_environment()
    try:
        with pytest.raises(CommandError, match="drain"):
            call_command("dsync_worker", "--drain", "-q", queue)
        default_task_backend.drain(queue)
    finally:
        teardown_test_environment()
    assert fresh(result).return_value == 2


def test_a_drain_follows_tasks_from_queue_to_queue(queue: str, drain: Drain, dsync: Client) -> None:
    first, last = f"{queue}-a", f"{queue}-b"
    for acked, run in ((2, lambda: default_task_backend.drain(first, last)), (4, lambda: drain("-q", first, "-q", last))):
        task("enqueues", last).enqueue(first, last, first)
        run()
        assert [dsync.queue(name).stats()["totals"]["acked"] for name in (first, last)] == [acked, acked]


def test_wrong_settings_are_named(drain: Drain) -> None:
    assert "has the option 'node'" in drain(node="a:1", code=1)
    assert "name a node" in drain(nodes=[], code=1)
