"""A Django project that finds the nodes through Sentinel, counts up, and ends with an error at the first stale read.

Usage: django_by_sentinel.py HOST:PORT…
For each line of its input it waits until every key has been written and read anew, then prints the longest times in seconds
that the writer and a reader have gone without an answer since the line before. It ends with its input.
"""

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial

import django
from django.conf import settings
from django.core.cache import caches
from redis.exceptions import RedisError

# Enough of them that every node is the home of some.
KEYS = [f"counter:{number}" for number in range(16)]
PATIENCE_SECONDS = 30

acknowledged = dict.fromkeys(KEYS, 0)


def configure(addresses: list[str]) -> list[str]:
    """A cache for each web server of the project. Each asks another node first, so that all nodes hold copies."""
    sentinels = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
    servers = {
        f"web-{first}": {
            "BACKEND": "django_redis.cache.RedisCache",
            # Caches with the same location would share their connections.
            "LOCATION": f"redis://dsync/0?client_name=web-{first}",
            "OPTIONS": {
                "CLIENT_CLASS": "django_redis.client.SentinelClient",
                "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
                "CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool",
                "SENTINELS": sentinels[first:] + sentinels[:first],
                "SOCKET_CONNECT_TIMEOUT": 1,
                "SOCKET_TIMEOUT": 1,
            },
        }
        for first in range(len(sentinels))
    }
    settings.configure(CACHES=servers)
    django.setup()
    return list(servers)


def write(alias: str, key: str) -> None:
    # Not a set: one that timed out may rightly take effect after the next, and would look like a stale value.
    count = caches[alias].incr(key)
    assert count > acknowledged[key], f"{key} was counted up to {count} after {acknowledged[key]} was acknowledged"
    acknowledged[key] = count


def read(alias: str, key: str) -> None:
    least = acknowledged[key]
    count = caches[alias].get(key)
    assert count is not None and count >= least, f"{alias} read {count} from {key} after {least} was acknowledged"


class Worker(threading.Thread):
    """Takes one step for each key in turn, and repeats a step until it succeeds."""

    def __init__(self, step: Callable[[str], None]) -> None:
        super().__init__(daemon=True)
        self.step = step
        self.rounds = 0
        self.gaps: list[float] = []
        self.last_error: RedisError | None = None

    def run(self) -> None:
        while True:
            for key in KEYS:
                began = time.monotonic()
                while not self.succeeds(key):
                    time.sleep(0.05)
                self.gaps.append(time.monotonic() - began)
                time.sleep(0.005)
            self.rounds += 1

    def succeeds(self, key: str) -> bool:
        try:
            self.step(key)
        except RedisError as error:
            self.last_error = error
            return False
        except Exception:
            traceback.print_exc()
            # An exception would end this thread alone.
            os._exit(1)
        return True

    def longest_gap(self) -> float:
        """Since the last call."""
        gaps, self.gaps = self.gaps, []
        return max(gaps)


def await_new_rounds(workers: list[Worker]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    # The round under way may have begun before the caller's fault.
    for worker, wanted in [(worker, worker.rounds + 2) for worker in workers]:
        while worker.rounds < wanted:
            assert time.monotonic() < deadline, f"no answers for {PATIENCE_SECONDS} s: {worker.last_error!r}"
            time.sleep(0.02)


def main() -> None:
    aliases = configure(sys.argv[1:])
    # By a worker's rules, as a busy machine may exceed the socket's timeout at any time.
    starter = Worker(lambda key: caches[aliases[0]].add(key, 0, timeout=None))
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not all(starter.succeeds(key) for key in KEYS):
        assert time.monotonic() < deadline, f"the counters cannot be made: {starter.last_error!r}"
        time.sleep(0.05)
    writer = Worker(partial(write, aliases[0]))
    readers = [Worker(partial(read, alias)) for alias in aliases]
    for worker in (writer, *readers):
        worker.start()
    for _ in sys.stdin:
        await_new_rounds([writer])
        await_new_rounds(readers)
        print(f"writes {writer.longest_gap():.2f} s, reads {max(reader.longest_gap() for reader in readers):.2f} s", flush=True)


main()
