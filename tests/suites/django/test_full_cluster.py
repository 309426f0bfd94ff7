"""Three closed nodes run ten times their memory in tasks with large arguments and follow-ups.

NODE_MIB sets the memory of each node. With `-s`, the test prints how fast a full backlog drains.
"""

import os
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.test import override_settings
from dsync_client import Client, Error
from helpers import Start, Until, task
from limited_cluster import LimitedCluster

NODE_MIB = int(os.environ.get("NODE_MIB", "24"))
HTML = "x" * 30_000
#: How many tasks may wait while the workers count as keeping up: about a fifth of the memory for jobs.
BACKLOG_MAX = NODE_MIB

pytestmark = pytest.mark.skipif("NODE_MIB" not in os.environ, reason="takes minutes: tests/run --long doors runs it")


@pytest.fixture
def options(tmp_path: Path, queue: str) -> Iterator[dict[str, Any]]:
    """Starts the cluster, and returns the options of a backend for it."""
    with closing(LimitedCluster(tmp_path, NODE_MIB)) as cluster:
        options = cluster.start(Path(os.environ["DSYNC_DSD"]))
        if NODE_MIB < 512:
            # The ids of two minutes of finished tasks can take more of so small a node than its backlog.
            cluster.dsctl("queue", "create", queue)
            cluster.dsctl("queue", "limit", queue, "--dedup", "10s")
        yield options
        peaks = cluster.peaks_mib()
        print(f"peak memory of the nodes: {peaks} MiB")
        assert max(peaks) < 512


def test_a_full_cluster_works_its_way_out(options: dict[str, Any], queue: str, start: Start, until: Until) -> None:
    backend = {"BACKEND": "dsync_client.django.TaskBackend", "QUEUES": [], "OPTIONS": options}
    client = Client(options["nodes"], token=options["token"], ca=options["ca"])
    with override_settings(TASKS={"default": backend}), client:
        send_mail, stats = task("send_mail", queue), client.queue(queue).stats

        def enqueue(count: int) -> None:
            for _ in range(count):
                send_mail.enqueue(HTML, queue)

        def start_worker(*flags: str) -> subprocess.Popen[str]:
            worker = start(*flags, "--threads", "4", **options)
            # The worker would block when its log has filled the pipe.
            threading.Thread(target=deque, args=(worker.stderr, 0), daemon=True).start()
            return worker

        def wait_for_acks(total: int) -> None:
            until(lambda: stats()["totals"]["acked"] >= total)

        def drain_rate() -> float:
            """Returns the tasks per second, excluding the start of the worker."""
            before = stats()
            worker = start_worker("--drain")
            wait_for_acks(before["totals"]["acked"] + 1)
            begun, first, last = time.monotonic(), stats()["totals"]["acked"], before["totals"]["acked"] + 2 * before["ready"]
            # The backlog grows with NODE_MIB, so one timeout for all of it would test the speed of the machine.
            for total in range(first, last, 2000):
                wait_for_acks(total)
            until(lambda: stats()["totals"]["acked"] == last)
            rate = (last - first) / (time.monotonic() - begun)
            assert worker.wait() == 0
            return rate

        enqueue(2 * BACKLOG_MAX)
        normal = drain_rate()

        worker = start_worker()
        for _ in range((10 * NODE_MIB << 20) // (2 * len(HTML) * 20) + 1):
            enqueue(20)
            until(lambda: stats()["ready"] < BACKLOG_MAX)
        until(lambda: (now := stats())["ready"] + now["leased"] == 0)
        worker.terminate()
        worker.wait()

        with pytest.raises(Error, match=f"the jobs of queue {queue}") as refused:
            enqueue(100 * BACKLOG_MAX)
        assert (refused.value.code, refused.value.outcome) == ("limit_reached", "none")
        # One full queue closes no other.
        task("send_mail", f"{queue}-other").enqueue(HTML)
        full = drain_rate()

        totals = stats()["totals"]
        print(f"{totals['acked']} tasks; a backlog drains at {normal:.0f} a second, and a full one at {full:.0f}")
        assert (totals["acked"], totals["failed"]) == (totals["pushed"], 0)
        enqueue(1)
