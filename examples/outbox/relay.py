"""Moves committed rows from the table `outbox` into dsync's queues."""

from __future__ import annotations

import argparse
import logging
import signal
import sys
import time
from typing import NamedTuple, NoReturn

import psycopg
from dsync_client import Client, Error, Lock, NewJob, StaleFence
from psycopg.rows import TupleRow

log = logging.getLogger("outbox")

BATCH_ROWS = 500
#: Bounds the relay's memory. No request to dsync may be larger, so a row that exceeds this is never read.
BATCH_BYTES = 1024 * 1024
QUEUE_NAME_BYTES = 255
POLL_SECONDS = 0.2
RETRY_SECONDS = 1.0
#: The errors that the row itself causes. Any other, such as a full queue or an expired token, can pass.
PERMANENT_ERRORS = ("too_large", "invalid_argument")

# Takes one index lookup per queue. SELECT DISTINCT would read the whole backlog of a full queue at every poll.
PENDING_QUEUES = """
    WITH RECURSIVE pending (queue) AS (
        SELECT min(queue) FROM outbox WHERE refusal IS NULL
        UNION ALL
        SELECT (SELECT min(queue) FROM outbox WHERE refusal IS NULL AND queue > pending.queue)
        FROM pending WHERE queue IS NOT NULL
    )
    SELECT queue FROM pending WHERE queue IS NOT NULL
"""

# Always starts at the oldest row. Resuming after the last id would skip a transaction that commits late.
NEXT_BATCH = """
    SELECT id, job_id, CASE WHEN size <= %(bytes)s THEN payload END
    FROM (
        SELECT id, job_id, payload, octet_length(payload) AS size,
               sum(octet_length(payload)) OVER (ORDER BY id) AS total, row_number() OVER (ORDER BY id) AS place
        FROM outbox WHERE refusal IS NULL AND queue = %(queue)s ORDER BY id LIMIT %(rows)s
    ) AS oldest
    WHERE total <= %(bytes)s OR place = 1
    ORDER BY id
"""


class Row(NamedTuple):
    id: int
    job: NewJob


class Relay:
    """Relays rows for as long as one grant of the lock and one database connection last."""

    def __init__(self, client: Client, lock: Lock, database: psycopg.Connection[TupleRow]) -> None:
        self.client, self.lock, self.database = client, lock, database

    def run(self) -> NoReturn:
        """Pushes one batch of each queue in turn, so that no queue holds up the others."""
        retry_at: dict[str, float] = {}
        while True:
            self.lock.check()
            retry_at = {queue: due for queue, due in retry_at.items() if due > time.monotonic()}
            queues = [queue for (queue,) in self.database.execute(PENDING_QUEUES) if queue not in retry_at]
            for queue in queues:
                try:
                    self.push(queue, self.read_batch(queue))
                except StaleFence:
                    raise
                except Error as error:
                    log.warning("rows for queue %r stay in the outbox: %s", queue, error)
                    retry_at[queue] = time.monotonic() + RETRY_SECONDS
            if not queues:
                time.sleep(POLL_SECONDS)

    def read_batch(self, queue: str) -> list[Row]:
        """Returns the oldest rows of a queue, and sets aside those that cannot even be sent."""
        rows = []
        parameters = {"queue": queue, "rows": BATCH_ROWS, "bytes": BATCH_BYTES}
        for id, job_id, payload in self.database.execute(NEXT_BATCH, parameters, binary=True):
            if payload is None:
                self.set_aside(id, f"too_large: the payload has more than {BATCH_BYTES} bytes")
            elif not 0 < len(queue.encode()) <= QUEUE_NAME_BYTES:
                # The name is part of the URL, so the error would look like that of a misconfigured proxy.
                self.set_aside(id, f"invalid_argument: a queue name has 1 to {QUEUE_NAME_BYTES} bytes")
            else:
                rows.append(Row(id, NewJob(payload, id=job_id)))
        return rows

    def push(self, queue: str, rows: list[Row]) -> None:
        """Deletes the rows that dsync accepts, and sets aside those that it never will. Raises any other error."""
        if not rows:
            return
        try:
            # The fence stops a relay that was suspended from pushing rows that its successor has pushed long ago.
            self.client.queue(queue).push_many([row.job for row in rows], fence=self.lock.token, fence_name=self.lock.name)
        except Error as error:
            # A batch is not atomic. Rows that it did add must go now, or they would run again after the dedup window.
            accepted = {rows[at].id for at, item in enumerate(error.items) if item["result"] in ("created", "duplicate")}
            self.delete(list(accepted))
            if error.code not in PERMANENT_ERRORS:
                raise
            rest = [row for row in rows if row.id not in accepted]
            if len(rest) == 1:
                self.set_aside(rest[0].id, f"{error.code}: {error}")
            else:
                # One invalid job fails its whole request, so bisect to find it.
                self.push(queue, rest[: len(rest) // 2])
                self.push(queue, rest[len(rest) // 2 :])
        else:
            self.delete([row.id for row in rows])

    def delete(self, ids: list[int]) -> None:
        if ids:
            self.database.execute("DELETE FROM outbox WHERE id = ANY(%s)", [ids])

    def set_aside(self, id: int, reason: str) -> None:
        self.database.execute("UPDATE outbox SET refusal = %s WHERE id = %s", [reason, id])
        log.error("row %d is set aside: %s", id, reason)


def connect(url: str) -> psycopg.Connection[TupleRow]:
    # The lock is renewed in the background, so without timeouts a relay would keep it while its connection hangs.
    database = psycopg.connect(
        url,
        autocommit=True,
        connect_timeout=10,
        keepalives_idle=10,
        keepalives_interval=5,
        tcp_user_timeout=30_000,
        # On a replica, the relay could push rows but never delete them.
        target_session_attrs="read-write",
    )
    database.execute("SET statement_timeout = '60s'")
    return database


def main() -> NoReturn:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Reads DSCTL_ENDPOINTS, DSCTL_TOKEN and DSCTL_AUTHORITY.")
    parser.add_argument("database", help="a PostgreSQL URL or connection string")
    parser.add_argument("--lock", required=True, help="the lock's name: one for each database, shared by its relays")
    parser.add_argument("--ttl", type=float, default=10, help="seconds until a standby replaces a dead relay (default: 10)")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    # Exiting through the `with` block releases the lock, so that a standby need not wait for it to expire.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))

    client = Client.from_env()
    while True:
        try:
            # A database error releases the lock too, because a standby may still be able to connect.
            with client.lock(options.lock, ttl=options.ttl, wait=None) as lock, connect(options.database) as database:
                log.info("relaying with fencing token %d", lock.token)
                Relay(client, lock, database).run()
        except (Error, psycopg.Error) as error:
            log.warning("starting over after %s: %s", type(error).__name__, error)
            time.sleep(RETRY_SECONDS)


if __name__ == "__main__":
    main()
