"""Tasks that enqueue more than fits in the memory of the queue node."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.test import override_settings
from dsync_client import Client
from helpers import LONG, Start, Until, fresh, task
from test_recipe import block

#: About 275 such mails fit in the memory of the small node.
MAILS, MAIL_SIZE = 400, 40_000


@pytest.fixture
def small_node(tmp_path: Path) -> Iterator[str]:
    # The node can listen on a port that is bound in this way, but no other test gets it.
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        port = reservation.getsockname()[1]
        settings = {"NODE_ID": "small", "NODE_TYPE": "queue", "NODE_HOST": "127.0.0.1", "NODE_PORT": str(port)}
        dsd, address = Path(os.environ["DSYNC_DSD"]), f"127.0.0.1:{port}"
        with subprocess.Popen([dsd], env={**settings, "MAX_MEMORY_BYTES": "24MiB", "LOG_LEVEL": "error"}, cwd=tmp_path) as node:
            try:
                wait = ["cluster", "wait", "--for", "all-up"]
                subprocess.run([dsd.with_name("dsctl"), "-e", address, *wait], env={}, check=True, timeout=LONG)
                yield address
            finally:
                node.kill()


def test_a_task_waits_until_other_workers_have_made_room(small_node: str, queue: str, start: Start, until: Until) -> None:
    backend = {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": {"nodes": [small_node]}}
    with override_settings(TASKS={"default": backend}), Client(small_node) as client:
        mails = client.queue("mails")
        mails.create()
        result = task("sends_mails", queue).enqueue(mails.name, MAILS, MAIL_SIZE)
        start(nodes=[small_node], timeout=LONG)

        backlogs: list[int] = []

        def is_stalled() -> bool:
            backlogs.append(mails.stats()["ready"])
            return len(backlogs) > 10 and backlogs[-1] == backlogs[-10] > 0

        until(is_stalled)
        assert backlogs[-1] < MAILS

        def take_mails() -> bool:
            mails.ack(mails.pop(20))
            return bool(fresh(result).is_finished)

        until(take_mails)
        assert (fresh(result).errors, mails.stats()["totals"]["pushed"]) == ([], MAILS)


def test_the_example_with_pages_needs_only_one_worker(small_node: str, tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/settings.py").write_text(f"""
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "dsync_client.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "database"}}}}
TASKS = {{"default": {{"BACKEND": "dsync_client.django.TaskBackend", "OPTIONS": {{"nodes": [{small_node!r}]}}}}}}
""")
    (tmp_path / "shop/tasks.py").write_text(f"""
from django.contrib.auth.models import User
from django.tasks import task
from dsync_client.django import task_options

@task
def send_issue(issue, user_id):
    print(user_id, flush=True)

{block("def send_newsletter")}""")

    def manage(*arguments: str) -> str:
        command, variables = [sys.executable, "-m", "django", *arguments], {"DJANGO_SETTINGS_MODULE": "shop.settings"}
        return subprocess.check_output(command, cwd=tmp_path, env={**os.environ, **variables}, text=True, timeout=LONG)

    manage("migrate")
    users = f"User.objects.bulk_create(User(username=number) for number in range({MAILS}))"
    manage("shell", "-c", f"from shop.tasks import *; {users}; send_newsletter.enqueue('x' * {MAIL_SIZE})")
    assert manage("dsync_worker", "--drain").split() == [str(number + 1) for number in range(MAILS)]
