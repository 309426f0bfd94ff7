"""Writes to the cache from several threads until stdin ends, and fails if a write failed or counted twice.

    PYTHONPATH=src python3 tests/steady_writer.py HOST:PORT...

The test that restarts the nodes runs this. The first line of output says that every thread has written.
"""

from __future__ import annotations

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from dsync_client import Client

THREADS = 128
#: A stopping node serves reads to the end, so they keep a client at that node until it closes its connections.
READS_PER_ROUND = 16


def write(client: Client, name: str, started: threading.Semaphore, ended: threading.Event) -> None:
    """Each result depends on the previous round, so it shows a write that was lost or executed twice."""
    cache, rounds = client.cache, 0
    try:
        version = cache.set(f"{name}/value", "0")
    finally:
        started.release()
    while not ended.is_set():
        rounds += 1
        total = cache.incr(f"{name}/counter")
        assert total == rounds, f"{rounds} increments counted to {total}"
        version = cache.set(f"{name}/value", str(rounds), if_version=version)
        deleted = cache.delete_many(cache.mset({f"{name}/a": "x", f"{name}/b": "x"}))
        assert deleted == 2, f"{deleted} of 2 keys were deleted"
        for _ in range(READS_PER_ROUND):
            assert cache.read(f"{name}/value") == (str(rounds).encode(), version)


def main(nodes: list[str]) -> None:
    started, ended = threading.Semaphore(0), threading.Event()
    with Client(*nodes) as client, ThreadPoolExecutor(THREADS) as pool:
        writers = [pool.submit(write, client, str(at), started, ended) for at in range(THREADS)]
        for _ in writers:
            started.acquire()
        print("writing", flush=True)
        sys.stdin.read()
        ended.set()
    for writer in writers:
        writer.result()


if __name__ == "__main__":
    main(sys.argv[1:])
