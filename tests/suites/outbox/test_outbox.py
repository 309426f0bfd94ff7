"""Runs two relays of examples/outbox against PostgreSQL and a cluster, and breaks each of them."""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest
from dsync_client import JobLost, Unavailable
from psycopg import sql
from servers import TIMEOUT, Cluster, postgresql, until

EXAMPLE = Path(__file__).parents[3] / "examples/outbox"
INSERT = "INSERT INTO outbox (queue, payload) VALUES (%s, %s)"

# Lets a test stop a relay between its push and its delete, by holding the advisory lock.
DELETE_GATE = """
    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE TRIGGER gate BEFORE DELETE ON outbox FOR EACH STATEMENT EXECUTE FUNCTION gate();
"""


class Outbox:
    """One test's database and relays. Its lock and its main queue have the name of the database."""

    def __init__(self, name: str, url: str, cluster: Cluster, logs: Path, cleanup: contextlib.ExitStack) -> None:
        self.name, self.url, self.cluster, self.logs, self.cleanup = name, url, cluster, logs, cleanup
        self.database = cleanup.enter_context(psycopg.connect(url, autocommit=True))
        self.database.execute((EXAMPLE / "schema.sql").read_bytes())
        self.database.execute(DELETE_GATE)
        self.relays: dict[str, subprocess.Popen[bytes]] = {}
        self.ran: set[bytes] = set()

    def start_relays(self, ttl: int = 2) -> None:
        for name in ("first", "second"):
            command = [sys.executable, str(EXAMPLE / "relay.py"), self.url, "--lock", self.name, "--ttl", str(ttl)]
            variables = {**os.environ, **self.cluster.variables, "DSCTL_OWNER": name, "PGAPPNAME": name}
            with (self.logs / name).open("w") as log:
                relay = self.relays[name] = subprocess.Popen(command, env=variables, stderr=log)
            self.cleanup.callback(self._stop, name, relay)

    def _stop(self, name: str, relay: subprocess.Popen[bytes]) -> None:
        relay.kill()
        relay.wait()
        print(f"log of the {name} relay:\n{(self.logs / name).read_text()}")

    def has_logged(self, text: str) -> bool:
        return any(text in (self.logs / name).read_text() for name in self.relays)

    def insert(self, *payloads: bytes, queue: str | None = None) -> None:
        with self.database.transaction():
            self.database.cursor().executemany(INSERT, [(self.name if queue is None else queue, one) for one in payloads])

    def column(self, query: str, *parameters: object) -> list[Any]:
        return [value for (value,) in self.database.execute(query.encode(), parameters)]

    def pending(self) -> int:
        return len(self.column("SELECT id FROM outbox WHERE refusal IS NULL"))

    def refusals(self) -> list[str]:
        """Returns the error codes of the rows that are set aside."""
        return self.column("SELECT split_part(refusal, ':', 1) FROM outbox WHERE refusal IS NOT NULL ORDER BY id")

    def totals(self) -> dict[str, int]:
        return dict(self.cluster.client.queue(self.name).stats()["totals"])

    def work(self, queue: str | None = None) -> None:
        """Runs the jobs that are ready."""
        source = self.cluster.client.queue(queue or self.name)
        # Such jobs are delivered again when their leases end.
        with contextlib.suppress(JobLost, Unavailable):
            if jobs := source.pop(500, lease=10):
                self.ran.update(job.payload for job in jobs)
                source.ack(jobs)

    def run_until(self, expected: set[bytes], queue: str | None = None) -> None:
        def has_run() -> bool:
            self.work(queue)
            return expected <= self.ran

        until("every committed row has run", has_run)

    def wait_until_empty(self) -> None:
        until("no row is pending", lambda: self.pending() == 0)

    @contextlib.contextmanager
    def deletes_blocked(self) -> Iterator[None]:
        self.database.execute("SELECT pg_advisory_lock(1)")
        yield
        self.database.execute("SELECT pg_advisory_unlock(1)")

    def blocked_relay(self) -> str:
        """Waits for a relay that has pushed rows and cannot delete them, and returns its name."""
        query = "SELECT application_name FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'"
        return str(until("a relay waits to delete rows", lambda: self.column(query))[0])

    def disconnect(self, relay: str) -> None:
        """Ends a relay's connection, and thereby aborts its statement."""
        query = "SELECT pg_terminate_backend(pid, %s) FROM pg_stat_activity WHERE datname = %s AND application_name = %s"
        self.column(query, TIMEOUT * 1000, self.name, relay)


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with postgresql() as url:
        yield url


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with contextlib.ExitStack() as cleanup:
        yield Cluster(tmp_path_factory.mktemp("cluster"), cleanup)


@pytest.fixture
def outbox(server: str, cluster: Cluster, tmp_path: Path) -> Iterator[Outbox]:
    name = tmp_path.name
    with psycopg.connect(server, autocommit=True) as database:
        database.execute(sql.SQL("CREATE DATABASE {}").format(sql.Identifier(name)))
    cluster.start_missing_nodes()
    cluster.dsctl("queue", "limit", name, "--dedup", "1h")
    with contextlib.ExitStack() as cleanup:
        yield Outbox(name, f"{server} dbname={name}", cluster, tmp_path, cleanup)


@contextlib.contextmanager
def repeating(*actions: Callable[[], None]) -> Iterator[None]:
    """Calls each action again and again in its own thread, until the block ends."""
    stop = threading.Event()

    def repeat(action: Callable[[], None]) -> None:
        while not stop.wait(0.01):
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.result()


def test_refused_rows_are_set_aside_and_can_be_retried(outbox: Outbox) -> None:
    largest = b"\xff" * 512 * 1024
    outbox.insert(b"before", bytes(600_000), b"between", bytes(5_000_000), largest, b"")
    outbox.database.execute("INSERT INTO outbox (queue, job_id, payload) VALUES (%s, 'has spaces', 'bad id')", [outbox.name])
    for queue in ("line\nbreak", "", "q" * 20_000):
        outbox.insert(b"bad queue", queue=queue)
    outbox.insert(b"after")
    outbox.start_relays()

    valid = {b"before", b"between", largest, b"", b"after"}
    outbox.run_until(valid)
    outbox.wait_until_empty()
    assert outbox.ran == valid
    assert outbox.refusals() == ["too_large"] * 2 + ["invalid_argument"] * 4

    outbox.database.execute("UPDATE outbox SET job_id = 'corrected', refusal = NULL WHERE job_id = 'has spaces'")
    outbox.run_until({b"bad id"})


def test_a_full_queue_keeps_its_rows_and_blocks_no_other(outbox: Outbox) -> None:
    outbox.cluster.dsctl("queue", "limit", outbox.name, "--max-jobs", "10")
    # More than one batch, so that the other queue's row is not among the oldest.
    backlog = [b"%d" % number for number in range(600)]
    outbox.insert(*backlog)
    outbox.insert(b"other", queue="unlimited")
    outbox.start_relays()

    outbox.run_until({b"other"}, "unlimited")
    until("only the rows that did not fit are left", lambda: outbox.pending() == 590)
    outbox.cluster.dsctl("queue", "limit", outbox.name, "--max-jobs", "0")
    outbox.run_until(set(backlog))
    assert outbox.refusals() == []


def test_rows_stay_while_memory_is_full(outbox: Outbox) -> None:
    backlog = [bytes([number]) * 400_000 for number in range(32)]
    outbox.insert(*backlog)
    outbox.start_relays()

    until("a push is refused for memory", lambda: outbox.has_logged("memory of the nodes is full"))
    outbox.insert(b"other", queue="small")
    outbox.run_until({b"other"}, "small")
    outbox.run_until(set(backlog))
    assert outbox.refusals() == []


def test_job_ids_differ_when_row_ids_repeat(outbox: Outbox) -> None:
    outbox.start_relays()
    for payload in (b"before the restore", b"after the restore"):
        outbox.database.execute("TRUNCATE outbox RESTART IDENTITY")
        outbox.insert(payload)
        outbox.run_until({payload})
        outbox.wait_until_empty()


def test_relays_reconnect_to_the_database(outbox: Outbox) -> None:
    outbox.start_relays()
    with outbox.deletes_blocked():
        outbox.insert(b"order")
        # A third connection shows that a relay has reconnected, and not only that the standby has taken over.
        for _ in range(3):
            outbox.disconnect(outbox.blocked_relay())
    outbox.wait_until_empty()
    assert outbox.totals()["pushed"] == 1


def test_a_stopped_relay_releases_the_lock(outbox: Outbox) -> None:
    outbox.start_relays(ttl=10 * TIMEOUT)
    outbox.insert(b"before")
    outbox.wait_until_empty()
    [holder] = outbox.cluster.client.holders(outbox.name)
    outbox.relays[holder.owner].terminate()
    assert outbox.relays[holder.owner].wait(TIMEOUT) == 0
    outbox.insert(b"after")
    outbox.run_until({b"before", b"after"})


def test_a_suspended_relay_cannot_push_after_its_successor(outbox: Outbox) -> None:
    with outbox.deletes_blocked():
        # The large row splits the batch, so the relay still has the last row to push when it is suspended.
        outbox.insert(b"first", bytes(600_000), b"last")
        outbox.start_relays()
        suspended = outbox.relays[outbox.blocked_relay()]
        suspended.send_signal(signal.SIGSTOP)
    outbox.run_until({b"first", b"last"})
    outbox.wait_until_empty()

    # The lock does not stop the old batch: the relay has already checked it.
    suspended.send_signal(signal.SIGCONT)
    until("the old batch is refused", lambda: outbox.has_logged("StaleFence"))
    [successor] = (relay for relay in outbox.relays.values() if relay is not suspended)
    successor.terminate()
    successor.wait(TIMEOUT)
    outbox.insert(b"next")
    outbox.run_until({b"next"})


def test_committed_rows_run_when_the_relay_and_the_leader_are_killed(outbox: Outbox) -> None:
    committed: set[bytes] = set()
    rolled_back: set[bytes] = set()
    numbers = itertools.count()

    def place_order() -> None:
        number = next(numbers)
        payloads, commits = [b"order %d, item %d" % (number, item) for item in range(3)], number % 3 != 0
        with psycopg.connect(outbox.url) as database, database.transaction(force_rollback=not commits):
            database.cursor().executemany(INSERT, [(outbox.name, payload) for payload in payloads])
        (committed if commits else rolled_back).update(payloads)

    def wait_for_progress() -> None:
        target = len(committed) + 30
        until("new orders have run", lambda: len(outbox.ran) >= target)

    outbox.start_relays()
    with psycopg.connect(outbox.url) as slow, repeating(place_order, place_order, outbox.work):
        # This row has the lowest id, and commits after later ones have been relayed.
        slow.execute(INSERT, [outbox.name, b"slow"])
        outbox.insert(bytes(600_000))
        wait_for_progress()

        with outbox.deletes_blocked():
            active = outbox.blocked_relay()
            outbox.relays[active].kill()
            outbox.relays[active].wait()
            # PostgreSQL would otherwise finish the dead relay's delete.
            outbox.disconnect(active)
        wait_for_progress()
        assert outbox.totals()["duplicates"] > 0, "the standby did not repeat the dead relay's batch"

        outbox.cluster.kill(outbox.cluster.queue_leader())
        wait_for_progress()
        slow.commit()
        committed.add(b"slow")

    outbox.run_until(committed)
    outbox.wait_until_empty()
    assert rolled_back and not outbox.ran & rolled_back
    assert outbox.ran == committed
    # A job may be delivered twice, but no row may become two jobs.
    assert outbox.totals()["pushed"] == len(committed)
    assert outbox.refusals() == ["too_large"]


def test_rows_stay_while_the_cluster_is_down(outbox: Outbox) -> None:
    # The lease outlasts the outage, so the relay goes on trying to push.
    outbox.start_relays(ttl=TIMEOUT)
    with outbox.deletes_blocked():
        outbox.insert(b"before", bytes(600_000), b"during")
        outbox.blocked_relay()
        for node in list(outbox.cluster.nodes):
            outbox.cluster.kill(node)
    until("a push has failed", lambda: outbox.has_logged("stay in the outbox"))
    outbox.cluster.start_missing_nodes()
    outbox.run_until({b"before", b"during"})
    outbox.wait_until_empty()
    assert outbox.refusals() == ["too_large"]
