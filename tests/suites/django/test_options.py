"""Retries, time limits, unique keys, groups and postponing, per task and per backend."""

import pickle
from pathlib import Path
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task, TaskResult, default_task_backend
from django.test import override_settings
from dsync_client import Client, JobTimedOut, Reject
from dsync_client.django import TaskBackend, is_duplicate, task_options
from helpers import Drain, Signals, Start, Until, fresh, task


def with_options(name: str, queue: str) -> Task:
    return task(name, queue, module="with_options")


def job_id(result: TaskResult) -> str:
    return str(result.id.partition(":")[0])


def test_only_listed_exceptions_are_retried(queue: str, signals: Signals) -> None:
    options = {**default_task_backend.options, "retry_on": KeyError, "max_attempts": 2, "backoff": 0}
    with override_settings(TASKS={"default": {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": options}}):
        results = [with_options("flaky", queue).enqueue(error) for error in ("listed", "unlisted", "reject", "bad return value")]
        results.append(task("fails", queue).enqueue("with the options of the backend"))
        default_task_backend.drain(queue)
    errors = [[error.exception_class for error in fresh(result).errors] for result in results]
    assert errors == [[ConnectionError] * 3, [KeyError], [Reject], [TypeError], [KeyError] * 2]
    assert [(one["status"], one["differences"]) for one in signals()] == [("FAILED", [])] * 5


def test_a_task_has_its_own_time_limit(queue: str, start: Start, until: Until) -> None:
    result = with_options("hangs", queue).enqueue()
    start()
    until(lambda: fresh(result).is_finished)
    assert [error.exception_class for error in fresh(result).errors] == [JobTimedOut]


def test_a_task_cleans_up_at_its_time_limit_and_its_error_has_the_stack(queue: str, drain: Drain, tmp_path: Path) -> None:
    result = with_options("hangs_with_cleanup", queue).enqueue(str(tmp_path / "cleaned"))
    drain(code=82)
    [error] = fresh(result).errors
    assert (tmp_path / "cleaned").exists() and error.exception_class is JobTimedOut
    assert error.traceback.endswith("in hangs_with_cleanup\n    time.sleep(600)")
    assert default_task_backend.client.queue(queue).job(job_id(result)).error_summary == "the time limit of 500 ms was exceeded"


def test_a_unique_task_can_run_again_for_the_last_change(queue: str, tmp_path: Path) -> None:
    indexes, file = with_options("indexes", queue), tmp_path / queue
    first = indexes.enqueue(str(file), 1)
    default_task_backend.drain(queue)
    # The dedup window has just begun.
    last = indexes.enqueue(str(file), 4)
    default_task_backend.drain(queue)
    assert file.read_text().split() == ["1", "3", "4"]
    assert (last.id, is_duplicate(last), fresh(first).args) == (first.id, False, [str(file), 4])


def test_a_duplicate_returns_the_earlier_result(queue: str, dsync: Client) -> None:
    divides = with_options("divides", queue)
    results = [divides.enqueue(6, 2), divides.enqueue(by=2, number=6), divides.enqueue(6, 0)]
    assert [is_duplicate(result) for result in results] == [False, True, False]
    assert results[0].id == results[1].id and dsync.queue(queue).stats()["ready"] == 2
    default_task_backend.drain(queue)
    results[1].refresh()
    assert pickle.loads(pickle.dumps(results[1])).return_value == 3
    done, failed = divides.enqueue(6, 2), divides.enqueue(6, 0)
    assert (is_duplicate(done), done.return_value, is_duplicate(failed), failed.status) == (True, 3, True, "FAILED")


@pytest.mark.parametrize(("dedup", "retention", "status"), [(0, 3600, "READY"), (3600, 0, "SUCCESSFUL")])
def test_the_dedup_window_decides_when_a_key_is_free(queue: str, dsync: Client, dedup: int, retention: int, status: str) -> None:
    dsync.queue(queue).create(retention=retention)
    dsync.queue(queue).limit(dedup=dedup)
    with_options("divides", queue).enqueue(1)
    default_task_backend.drain(queue)
    again = with_options("divides", queue).enqueue(1)
    assert (is_duplicate(again), again.status) == (dedup > 0, status)


def test_a_failed_task_frees_its_key_after_the_dedup_window(queue: str, dsync: Client) -> None:
    dsync.queue(queue).limit(dedup=0)
    failed = with_options("divides", queue).enqueue(6, 0)
    default_task_backend.drain(queue)
    again = with_options("divides", queue).enqueue(6, 0)
    assert (again.id, is_duplicate(again), fresh(again).status) == (failed.id, False, "READY")
    (letter,) = dsync.queue(queue).dead_letters.list()
    assert default_task_backend.get_result(f"{letter.id}:{queue}").status == "FAILED"


def test_functions_choose_the_key_and_the_group(queue: str, dsync: Client) -> None:
    syncs, jobs = with_options("syncs", queue), dsync.queue(queue)
    results = [syncs.enqueue(1), syncs.enqueue(1), syncs.enqueue(2, "key"), syncs.enqueue(3, note="key")]
    assert [is_duplicate(result) for result in results] == [False, False, False, True]
    jobs.limit(max_per_group=1)
    assert [job.group for job in jobs.pop(4)] == ["1", "2"]


def test_postponing_uses_no_attempt(queue: str, dsync: Client, tmp_path: Path) -> None:
    result, jobs = with_options("waits_for", queue).enqueue(str(tmp_path / "file")), dsync.queue(queue)
    for _ in range(2):
        default_task_backend.drain(queue)
        assert (fresh(result).status, fresh(result).errors) == ("READY", []) and jobs.job(job_id(result)).due_in > 3000
        jobs.run_now(job_id(result))
    (tmp_path / "file").touch()
    default_task_backend.drain(queue)
    assert fresh(result).return_value == 1


def test_a_task_is_postponed_by_at_least_a_second(queue: str, dsync: Client, tmp_path: Path) -> None:
    result = with_options("waits_for", queue).enqueue(str(tmp_path / "file"), delay=-0.5)
    default_task_backend.drain(queue)  # It would never return if the task were ready again immediately.
    assert fresh(result).status == "READY"


def test_an_explicit_default_does_not_change_the_unique_key(queue: str) -> None:
    divides = with_options("divides", queue)
    assert divides.enqueue(6).id == divides.enqueue(6, by=1).id != divides.enqueue(6, by=2).id


def test_a_failed_task_is_redriven_by_its_result_id(queue: str) -> None:
    result = with_options("flaky", queue).enqueue("reject")
    default_task_backend.drain(queue)
    assert [default_task_backend.redrive(result.id) for _ in range(2)] == [True, False]
    assert fresh(result).status == "READY"


def test_the_immediate_backend_runs_tasks_with_options() -> None:
    with override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"}}):
        results = [with_options("syncs", "default").enqueue(7, "key") for _ in range(2)]
    assert [(result.return_value, is_duplicate(result)) for result in results] == [(7, False)] * 2


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("retry_on", "OSError"),
        ("max_attempts", -1),
        ("backoff", "5s"),
        ("time_limit", -1),
        ("unique", "key"),
        ("if_exists", "refuse"),
        ("group", []),
    ],
)
def test_an_invalid_option_is_named(name: str, value: Any) -> None:
    with pytest.raises((TypeError, ValueError), match=name):
        task_options(**{name: value})
    with pytest.raises(ImproperlyConfigured, match=name):
        TaskBackend("default", {"OPTIONS": {name: value}})


def test_the_wrong_order_of_decorators_is_an_error() -> None:
    with pytest.raises(TypeError, match="below @task"):
        task_options(unique=True)(task("echo", "default"))
