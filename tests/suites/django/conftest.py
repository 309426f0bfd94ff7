"""Each test has a queue of its own in one real cluster, and runs real workers."""

import json
import os
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import django
import pytest
from dsync_client.testing import DevCluster
from helpers import LONG


@pytest.fixture(scope="session", autouse=True)
def _django(dsync_cluster: DevCluster) -> None:
    os.environ.update(DJANGO_SETTINGS_MODULE="probe.settings", RELEASE="2", OPTIONS=json.dumps({"nodes": dsync_cluster.queue}))
    django.setup()


@pytest.fixture
def signals(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[], list[dict[str, object]]]:
    """What a receiver of `task_finished` in the workers has noted."""
    file = tmp_path / "signals"
    file.touch()
    monkeypatch.setenv("SIGNALS", str(file))
    return lambda: [json.loads(line) for line in file.read_text().splitlines()]


@pytest.fixture
def queue() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def start(queue: str) -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """Starts a worker for the queue; keywords are further OPTIONS, and `NAME=value` sets a variable."""
    started: list[subprocess.Popen[str]] = []

    def start(*flags: str, **options: object) -> subprocess.Popen[str]:
        variables = {**os.environ, "OPTIONS": json.dumps({**json.loads(os.environ["OPTIONS"]), **options})}
        variables.update(flag.split("=", 1) for flag in flags if "=" in flag)
        flags = tuple(flag for flag in flags if "=" not in flag)
        command = [sys.executable, "-m", "django", "dsync_worker", "-q", queue, *flags]
        started.append(subprocess.Popen(command, cwd=Path(__file__).parent, env=variables, stderr=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for worker in started:
        worker.terminate()
        worker.communicate(timeout=LONG)


@pytest.fixture
def drain(start: Callable[..., subprocess.Popen[str]]) -> Callable[..., str]:
    """Runs a worker until nothing is ready, and gives its log."""

    def drain(*flags: str, code: int = 0, **options: object) -> str:
        worker = start("--drain", *flags, **options)
        log = worker.communicate(timeout=LONG)[1]
        assert worker.returncode == code, log
        return log

    return drain


@pytest.fixture
def until() -> Callable[[Callable[[], object]], None]:
    def until(condition: Callable[[], object]) -> None:
        end = time.monotonic() + LONG
        while not condition():
            assert time.monotonic() < end, "the condition did not come true"
            time.sleep(0.05)

    return until
