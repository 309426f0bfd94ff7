"""The schedules in the settings, and who may set them."""

import io
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.tasks import default_task_backend
from django.test import override_settings
from dsync_client import Client
from helpers import LONG, Drain, Until, dsctl

ENTRY = {"task": "probe.tasks.echo", "cron": "0 3 1 1 *", "args": [1]}


def test_workers_only_add_schedules(drain: Drain, dsync: Client) -> None:
    cron = dsync.queue("default").cron
    cron.add("by-hand", "x", every=86_400)
    drain(schedules={"old": ENTRY, "kept": ENTRY})
    log = drain(schedules={"kept": {**ENTRY, "tz": "UTC"}})
    assert "would replace django/default/kept in default, delete django/default/old in default" in log
    zones = [("by-hand", None), ("django/default/kept", "America/Chicago"), ("django/default/old", "America/Chicago")]
    assert [(one.name, one.tz) for one in cron.list()] == zones
    for wrong in ({"cron": "often"}, {"task": "os.getpid"}, {"schedule": 30}, {"args": 17}):
        assert "CommandError: the schedule 'wrong'" in drain(schedules={"wrong": {**ENTRY, **wrong}}, code=1)
    drain(schedules={"other": ENTRY})
    assert [one.name for one in cron.list()] == [*dict(zones), "django/default/other"]
    for one in cron.list():
        cron.delete(one.name)


def test_a_worker_does_not_add_a_schedule_that_has_moved_to_another_queue(drain: Drain, queue: str, dsync: Client) -> None:
    dsync.queue(queue).cron.add("django/default/moved", "x", every=86_400)
    drain(f"QUEUES={queue} default", schedules={"moved": ENTRY})
    assert "django/default/moved" not in [one.name for one in dsync.queue("default").cron.list()]


def test_the_result_of_a_scheduled_task_has_a_short_id(drain: Drain, until: Until, dsync: Client) -> None:
    name, jobs = "send-weekly-digest-to-all-who-have-asked", dsync.queue("default")
    schedules = {name: {"task": "probe.tasks.notes_its_id", "every": 1}}
    drain(schedules=schedules)
    until(lambda: jobs.stats()["ready"])
    jobs.cron.run(f"django/default/{name}")
    jobs.cron.pause(f"django/default/{name}")
    ids = [line for line in drain("-q", "default", schedules=schedules).splitlines() if "@" in line and " " not in line]
    shown = dsctl("queue", "job", "show", "default", ids[0])
    jobs.cron.delete(f"django/default/{name}")
    assert shown["state"] == "done"
    assert len(set(ids)) == len(ids) > 1 and max(map(len, ids)) < 64
    options = {**default_task_backend.options, "schedules": schedules}
    with override_settings(TASKS={"default": {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": options}}):
        assert [(one.id, one.status) for one in map(default_task_backend.get_result, ids)] == [(id, "SUCCESSFUL") for id in ids]


def test_schedules_take_task_options_and_no_overlap(dsync: Client) -> None:
    def apply(**entry: object) -> str:
        options = {**default_task_backend.options, "backoff": 7, "schedules": {"one": {**ENTRY, **entry}} if entry else {}}
        with override_settings(TASKS={"default": {"BACKEND": "dsync_client.django.TaskBackend", "OPTIONS": options}}):
            call_command("dsync_schedules", stdout=(output := io.StringIO()))
        return output.getvalue()

    entry = {"task": "probe.with_options.syncs", "max_attempts": 9}
    assert apply(**entry).startswith("add")
    assert apply(**entry, no_overlap=True).startswith("replace")
    assert "as the settings say" in apply(**entry, no_overlap=True)
    (schedule,) = dsync.queue("default").cron.list()
    assert [schedule.document[name] for name in ("no_overlap", "group", "backoff_ms", "max_attempts")] == [True, "1", 7000, 9]
    assert apply(**entry).startswith("replace")
    with pytest.raises(CommandError, match="no_overlap must be True or False"):
        apply(no_overlap="no")
    assert apply().startswith("delete")


@pytest.fixture
def closed(tmp_path: Path, until: Until) -> Iterator[tuple[dict[str, object], str]]:
    """A node with a secret: the OPTIONS of a writer, and the token of an admin."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    dsd, node = Path(os.environ["DSYNC_DSD"]), f"127.0.0.1:{port}"

    def dsctl(*arguments: str, **variables: str) -> str:
        command, variables = [dsd.with_name("dsctl"), "-e", node, *arguments], {"HOME": str(tmp_path), **variables}
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=LONG).stdout

    dsctl("init", "--secret", "secret", "--no-context")
    made = (dsctl("token", "create", role, "--role", role, "--file", "tokens", "-o", "json") for role in ("writer", "admin"))
    writer, admin = (json.loads(one)["token"] for one in made)
    settings = f"NODE_ID=one NODE_TYPE=queue STORE=raft NODE_PORT={port} CLUSTER_SECRET_FILE=secret TOKENS_FILE=tokens"
    (tmp_path / "node.env").write_text(settings.replace(" ", "\n"))
    with subprocess.Popen([dsd, "--env-file", "node.env"], cwd=tmp_path, env={}, stderr=subprocess.DEVNULL) as process:
        try:
            until(lambda: dsctl("queue", "create", "default", CLUSTER_SECRET_FILE="secret"))
            (tmp_path / "ca.pem").write_text(dsctl("ca", CLUSTER_SECRET_FILE="secret"))
            yield {"nodes": [node], "ca": str(tmp_path / "ca.pem"), "token": writer}, admin
        finally:
            process.kill()


def test_only_the_command_needs_an_admin(closed: tuple[dict[str, object], str], drain: Drain) -> None:
    options, admin = closed
    full = {**ENTRY, "tz": "Europe/Berlin", "missed": "skip", "max_attempts": 2, "ttl": 60, "group": "g", "time_limit": 1.5}
    schedules = {"full": {**full, "retention": 0, "kwargs": {"b": 1, "a": 2}}, "often": {"task": ENTRY["task"], "every": 3600}}

    def command(schedules: object, token: str) -> str:
        variables = {**os.environ, "OPTIONS": json.dumps({**options, "schedules": schedules}), "DSCTL_TOKEN": token}
        words = [sys.executable, "-m", "django", "dsync_schedules"]
        ended = subprocess.run(words, cwd=Path(__file__).parent, env=variables, capture_output=True, text=True, timeout=LONG)
        return f"{ended.returncode} {ended.stdout}{ended.stderr}"

    assert "add django/default/full in default" in drain(schedules=schedules, **options)
    assert command(schedules, "").startswith("1 CommandError: ") and "admin into DSCTL_TOKEN" in command(schedules, "")
    assert command(schedules, admin) == "0 add django/default/full in default\nadd django/default/often in default\n"
    assert "schedules" not in drain(schedules=schedules, **options)
    assert command(schedules, "") == "0 the schedules are as the settings say\n"
    changed = {"full": {**schedules["full"], "args": [True]}}
    assert command(changed, admin) == "0 replace django/default/full in default\ndelete django/default/often in default\n"
