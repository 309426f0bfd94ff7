"""Releases that come at different times, crashes, and projects with a `manage.py` of their own."""

import os
import socket
import subprocess
import sys
from pathlib import Path

from dsync_client import Client, JobLost
from helpers import LONG, Drain, Start, Until, fresh, task


def test_a_new_task_waits_for_a_new_worker(queue: str, drain: Drain, until: Until, dsync: Client) -> None:
    jobs = dsync.queue(queue)
    jobs.create(max_attempts=1)
    result = task("added", queue).enqueue()
    for _ in range(2):
        drain("RELEASE=1", code=75)
        until(lambda: jobs.stats()["ready"])
    waiting = jobs.job(result.id.partition(":")[0])
    assert waiting and len(waiting.errors) == 1 and "there is no task probe.tasks.added" in waiting.errors[0]
    assert fresh(result) == result
    drain()
    assert (fresh(result).return_value, fresh(result).attempts, fresh(result).errors) == ("new", 1, [])


def test_after_an_hour_it_is_a_dead_letter(queue: str, drain: Drain, dsync: Client) -> None:
    result = task("added", queue).enqueue()
    reason = "waits since 2020-01-01T00:00:00.000000Z for a worker that knows it"
    dsync.ask("POST", f"/v1/queue/release/{queue}", {"receipt": dsync.queue(queue).pop()[0].receipt, "reason": reason})
    assert "no worker has known it for an hour" in drain("RELEASE=1", code=82)
    assert fresh(result).status == "FAILED"


def test_a_task_that_kills_its_process_fails_alone(queue: str, drain: Drain, dsync: Client, tmp_path: Path) -> None:
    dsync.queue(queue).create(max_attempts=1)
    bad, *others = (task("meets", queue).enqueue(str(tmp_path), number, 4) for number in range(4))
    drain("--threads", "4", "--lease", "10m", code=3)
    assert [(one.status, one.attempts, one.errors) for one in map(fresh, others)] == [("SUCCESSFUL", 1, [])] * 3
    bad = fresh(bad)
    assert (bad.status, [one.exception_class for one in bad.errors]) == ("FAILED", [JobLost])
    assert bad.enqueued_at <= bad.started_at < bad.last_attempted_at <= bad.finished_at


def test_processes_start_as_manage_py_does(queue: str) -> None:
    result = task("echo", queue).enqueue()
    variables = {**os.environ, "DJANGO_SETTINGS_MODULE": "probe.configured"}
    command = [sys.executable, "configured_manage.py", "dsync_worker", "--configuration=Dev", "-q", queue, "--drain"]
    ended = subprocess.run(command, cwd=Path(__file__).parent, env=variables, capture_output=True, text=True, timeout=LONG)
    assert ended.returncode == 0, ended.stderr
    assert f"of {queue} (probe.tasks.echo) is done after" in ended.stderr and fresh(result).status == "SUCCESSFUL"


def test_a_program_that_calls_the_command_is_not_run_again(queue: str, tmp_path: Path) -> None:
    result, program = task("echo", queue).enqueue(), tmp_path / "program.py"
    call = f"django.setup(); management.call_command('dsync_worker', '--drain', '-q', '{queue}')"
    program.write_text(f"import django\nfrom django.core import management\nif __name__ == '__main__': print('once'); {call}")
    variables = {**os.environ, "PYTHONPATH": f"{Path(__file__).parent}{os.pathsep}{os.environ['PYTHONPATH']}"}
    ended = subprocess.run([sys.executable, program], env=variables, capture_output=True, text=True, timeout=LONG)
    assert (ended.stdout, fresh(result).status) == ("once\n", "SUCCESSFUL"), ended.stderr


def test_a_crash_in_a_receiver_costs_no_task_an_attempt(queue: str, start: Start, until: Until, tmp_path: Path) -> None:
    other = task("hangs_once", queue).enqueue(str(tmp_path / "pid"))
    start("--threads", "2", "--lease", "10m")
    until((tmp_path / "pid").exists)
    task("echo", queue).enqueue("kill the receiver")
    until(lambda: fresh(other).is_finished)
    assert fresh(other).return_value == 1


def test_a_worker_that_starts_in_an_outage_is_alive_and_stops(start: Start, until: Until, tmp_path: Path) -> None:
    with socket.socket() as nowhere:
        nowhere.bind(("127.0.0.1", 0))
        nodes, schedules = [f"127.0.0.1:{nowhere.getsockname()[1]}"], {"often": {"task": "probe.tasks.echo", "every": 60}}
        worker = start("--heartbeat-file", str(tmp_path / "beat"), nodes=nodes, schedules=schedules)
        until((tmp_path / "beat").exists)
        worker.terminate()
        assert worker.wait(LONG) == 0
