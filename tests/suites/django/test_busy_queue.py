"""Three closed nodes of 512 MiB run small jobs through an empty queue beside a full one.

BUSY_JOBS sets the number of jobs. With `-s`, the test prints its figures.
"""

import os
import time
from contextlib import closing
from pathlib import Path

import pytest
from dsync_client import Client, Error, NewJob
from limited_cluster import LimitedCluster

BATCH = 500

pytestmark = pytest.mark.skipif("BUSY_JOBS" not in os.environ, reason="takes minutes: tests/run --long backlog runs it")


def test_an_empty_queue_runs_beside_a_full_one_within_the_budget(tmp_path: Path) -> None:
    count = int(os.environ["BUSY_JOBS"])
    with closing(LimitedCluster(tmp_path, 512)) as cluster:
        options = cluster.start(Path(os.environ["DSYNC_DSD"]))
        with Client(options["nodes"], token=options["token"], ca=options["ca"]) as client:
            full, busy = client.queue("full"), client.queue("busy")
            with pytest.raises(Error, match="the jobs of queue full"):
                while True:
                    full.push_many(NewJob("x" * 2_000) for _ in range(100))
            begun = time.monotonic()
            for first in range(0, count, BATCH):
                numbers = range(first, min(first + BATCH, count))
                busy.push_many(NewJob("small", id=f"order-{n}") if n % 2 else NewJob("small") for n in numbers)
                # A result takes a request of its own, so one job of each batch has a large one.
                last, *others = busy.pop(BATCH)
                last.ack(result="r" * 20_000)
                if others:
                    busy.ack(others)
            rate = count / (time.monotonic() - begun)
            stats = busy.stats()
        peaks = cluster.peaks_mib()
    print(f"{count} jobs at {rate:.0f} a second; peak memory: {peaks} of {cluster.budget_mib} MiB; {stats['memory']}")
    assert stats["totals"]["acked"] == count
    assert max(peaks) <= cluster.budget_mib
