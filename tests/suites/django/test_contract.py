"""What Django expects of a backend, as its own tests and its `ImmediateBackend` show it."""

from pathlib import Path

import pytest
from django.tasks import default_task_backend
from dsync_client import Client, JobTimedOut, ResultNotKept
from helpers import Drain, Signals, Start, Until, fresh, task


def test_a_receiver_finds_the_result_that_the_signal_has(queue: str, drain: Drain, signals: Signals) -> None:
    calls = [("echo", 1), ("awaited", 1), ("fails", "x"), ("succeeds_at", 2), ("succeeds_at", 99)]
    ids = [task(name, queue).enqueue(argument).id for name, argument in calls]
    log = drain(code=82)
    ends = ["SUCCESSFUL", "SUCCESSFUL", "FAILED", "SUCCESSFUL", "FAILED"]
    assert signals() == [{"id": id, "status": end, "differences": []} for id, end in zip(ids, ends, strict=True)]
    # Django's own receiver finds the exception.
    assert "state=FAILED\nTraceback" in log


def test_a_task_that_ends_after_its_time_limit_has_succeeded_once(queue: str, drain: Drain, signals: Signals) -> None:
    result = task("sleeps", queue).enqueue(0.7)
    drain("--time-limit", "0.5")
    assert (fresh(result).return_value, fresh(result).attempts) == ("rested", 1)
    assert signals() == [{"id": result.id, "status": "SUCCESSFUL", "differences": []}]


@pytest.mark.parametrize("returns", [False, True])
def test_a_time_limit_cancels_a_coroutine(
    queue: str, drain: Drain, signals: Signals, dsync: Client, tmp_path: Path, returns: bool
) -> None:
    dsync.queue(queue).create(max_attempts=1)
    result = task("awaits_for_ever", queue).enqueue(str(tmp_path / "cleaned"), returns)
    drain("--time-limit", "0.5", code=82)
    assert (tmp_path / "cleaned").exists() and fresh(result).errors[0].exception_class is JobTimedOut
    assert signals() == [{"id": result.id, "status": "FAILED", "differences": []}]


def test_work_whose_value_cannot_be_stored_is_done_without_it(queue: str, drain: Drain, signals: Signals) -> None:
    results = [task("gives", queue).enqueue(what) for what in ("nan", "inf", "name", "large")]
    assert drain().count("is not kept") == 4
    for result in results:
        assert (fresh(result).status, fresh(result).attempts, fresh(result).args) == ("SUCCESSFUL", 1, result.args)
        result.refresh()
        with pytest.raises(ResultNotKept, match="has no return value"):
            _ = result.return_value
    assert [one["differences"] for one in signals()] == [[]] * 4


def test_a_failure_has_its_times_and_they_stay(queue: str, drain: Drain) -> None:
    failed, retried = task("fails", queue).enqueue("x"), task("succeeds_at", queue).enqueue(99)
    third, waits = task("succeeds_at", queue).enqueue(3), task("succeeds_at", queue).enqueue(2, 600)
    drain(code=82)
    failed, retried, third, waits = map(fresh, (failed, retried, third, waits))
    assert failed.enqueued_at <= failed.started_at == failed.last_attempted_at <= failed.finished_at
    for result in (retried, third):
        assert result.enqueued_at <= result.started_at < result.last_attempted_at <= result.finished_at
    assert (waits.status, waits.finished_at) == ("READY", None)
    assert waits.enqueued_at <= waits.last_attempted_at == waits.started_at
    assert all(fresh(result) == result for result in (failed, retried, waits))


def test_a_long_message_leaves_room_for_the_class_and_the_frames(queue: str, drain: Drain) -> None:
    result = task("fails", queue).enqueue("start" + "x" * 1500 + "end")
    drain(code=82)
    traceback = fresh(result).errors[0].traceback
    assert "raise KeyError(text)\nKeyError: 'startx" in traceback and traceback.endswith("xend'\n")


def test_an_exit_is_a_failure_and_ctrl_c_ends_only_a_test(queue: str, drain: Drain) -> None:
    results = [task("raises", queue).enqueue(name) for name in ("exit", "interrupt")]
    with pytest.raises(KeyboardInterrupt):
        default_task_backend.drain(queue)
    assert [fresh(one).status for one in results] == ["FAILED", "READY"]
    drain(code=82)
    assert [fresh(one).errors[0].exception_class for one in results] == [SystemExit, KeyboardInterrupt]
    assert fresh(results[0]).errors[0].traceback.endswith("SystemExit: at once\n")


def test_a_task_may_change_its_arguments(queue: str, drain: Drain) -> None:
    result = task("changes", queue).enqueue({}, ids=[7])
    drain()
    assert (fresh(result).return_value, fresh(result).args, fresh(result).kwargs) == (7, [{}], {"ids": [7]})


def test_no_signal_waits_for_a_later_task(queue: str, start: Start, until: Until, signals: Signals) -> None:
    for _ in range(9):
        task("echo", queue).enqueue()
    task("sleeps", queue).enqueue(600)
    start("--prefetch", "8", "--stop-timeout", "0")
    until(lambda: len(signals()) == 9)


def test_tasks_are_prefetched_if_no_receiver_would_be_delayed(queue: str, drain: Drain) -> None:
    results = [task("counts_leased", queue).enqueue(queue) for _ in range(20)]
    drain("--prefetch", "4")
    assert max(fresh(result).return_value for result in results) > 1
