"""Three nodes of 512 MiB are filled with the smallest Django tasks, for which a failure costs the most in proportion.

RELEASED_DSD names the dsd of a release that reserved no memory for failures. With `-s`, the tests print their figures.
"""

import json
import os
import secrets
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from django.test import override_settings
from dsync_client import Client, Error, Job, NewJob
from helpers import task
from limited_cluster import LimitedCluster

#: Nine tenths of the 268 000 tasks that fit without a reserve.
CAPACITY_MIN = 241_000
CONNECTIONS = 100

pytestmark = pytest.mark.skipif("RELEASED_DSD" not in os.environ, reason="takes minutes: tests/run --long backlog runs it")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LimitedCluster]:
    with closing(LimitedCluster(tmp_path, 512)) as cluster:
        yield cluster


def connect(options: dict[str, Any]) -> Client:
    return Client(options["nodes"], token=options["token"], ca=options["ca"])


def fill(options: dict[str, Any], name: str) -> int:
    """Adds tasks with one integer until the queue refuses them, and returns their number."""
    backend = {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": options}
    with override_settings(TASKS={"default": backend}), connect(options) as client:
        echo, queue = task("echo", name), client.queue(name)
        echo.enqueue(123_456)
        (sample,) = queue.pop()
        sample.release()
        # Django enqueues one task per request, so batches of copies do most of the work.
        with pytest.raises(Error, match="memory"):
            while True:
                queue.push_many(NewJob(sample.payload, id=secrets.token_hex(len(sample.id) // 2)) for _ in range(500))
        with pytest.raises(Error, match="memory"):
            while True:
                echo.enqueue(123_456)
        return int(queue.stats()["ready"])


def report_failures(connections: list[HTTPSConnection], token: str, name: str, jobs: list[Job]) -> None:
    """Gives each job an error of its own. Most wait for a retry, and every third becomes a dead letter.

    Each error takes a request. They are sent concurrently, so that they share disk syncs.
    """
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    pending = []
    for index, job in enumerate(jobs):
        body = {"receipt": [job.receipt], "error": f"ValueError: {job.id} {secrets.token_hex(490)}"}
        verb, delay = ("nack", {"delay": "2h"}) if index % 3 else ("reject", {})
        pending.append((f"/v1/queue/{verb}/{name}", json.dumps({**body, **delay}).encode(), secrets.token_hex(16)))
    deadline = time.monotonic() + 60
    while pending:
        assert time.monotonic() < deadline, "the cluster is unavailable"
        sent, pending = list(zip(connections, pending)), []
        for connection, (path, data, key) in sent:
            connection.request("POST", path, data, {**headers, "Idempotency-Key": key})
        for connection, request in sent:
            response = connection.getresponse()
            text = response.read()
            assert response.status in (200, 503, 504), text
            if response.status != 200:
                pending.append(request)


def test_the_reserve_for_failures_costs_at_most_a_tenth_of_the_capacity(cluster: LimitedCluster, queue: str) -> None:
    count = fill(cluster.start(Path(os.environ["DSYNC_DSD"])), queue)
    print(f"{count} tasks fit; peak memory of the nodes: {cluster.peaks_mib()} MiB")
    assert count >= CAPACITY_MIN


def test_a_full_backlog_of_a_release_fails_within_the_budget(cluster: LimitedCluster, queue: str) -> None:
    options = cluster.start(Path(os.environ["RELEASED_DSD"]))
    count = fill(options, queue)
    assert count >= CAPACITY_MIN
    cluster.upgrade(Path(os.environ["DSYNC_DSD"]))
    print(f"{count} tasks of the release; peak memory after the upgrade: {cluster.peaks_mib()} MiB")

    with connect(options) as client, ExitStack() as stack:
        context = ssl.create_default_context(cafile=options["ca"])
        nodes = (options["nodes"][index % 3] for index in range(CONNECTIONS))
        connections = [stack.enter_context(closing(HTTPSConnection(node, timeout=60, context=context))) for node in nodes]
        backlog, other = client.queue(queue), client.queue(f"{queue}-other")
        delivered: set[str] = set()
        begun, next_push = time.monotonic(), 0
        while len(delivered) < count:
            jobs = backlog.pop(CONNECTIONS, wait=10, lease=600)
            assert jobs, f"deliveries have stopped after {len(delivered)} of {count} jobs"
            delivered.update(job.id for job in jobs)
            report_failures(connections, options["token"], queue, jobs)
            if len(delivered) >= min(next_push, count):
                other.push(f"after {len(delivered)} failures")
                next_push += 2_000
        stats = backlog.stats()

    peaks = cluster.peaks_mib()
    print(f"all failed in {time.monotonic() - begun:.0f} s; peak memory: {peaks} of {cluster.budget_mib} MiB")
    print(f"memory of the queue: {stats['memory']}")
    assert (stats["ready"], stats["leased"], stats["delayed"] + stats["dead"]) == (0, 0, count)
    assert max(peaks) <= cluster.budget_mib
