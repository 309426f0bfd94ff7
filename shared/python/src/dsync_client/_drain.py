"""Tracks which jobs of a drain have failed. Nothing here does I/O."""

from __future__ import annotations

import threading
from typing import Literal, NamedTuple, Optional

from ._base_job import BaseJob
from ._errors import JobCancelled, JobsFailed, local


class Outcome(NamedTuple):
    """How one delivery ended. `finished` means that the job is done or cancelled."""

    queue: str
    receipt: str
    state: Literal["finished", "retrying", "dead"]


def outcome_of(job: BaseJob) -> Optional[Outcome]:
    """Returns None if the delivery neither failed nor can make up for an earlier failure."""
    verb = job._verdict[0] if job._settled and job._verdict else None
    if job._is_dead:
        return Outcome(job._queue.name, job.receipt, "dead")
    if verb == "ack" or job._cause is JobCancelled:
        return Outcome(job._queue.name, job.receipt, "finished") if job.attempt > 1 or job.last_error else None
    # A delivery whose end was not confirmed counts as failed when its lease expires.
    return None if verb == "release" else Outcome(job._queue.name, job.receipt, "retrying")


class Failures:
    """The failed jobs of one drain. It is thread-safe."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._dead: set[tuple[str, str]] = set()
        # By queue and job id: the token of the latest delivery, and whether the job awaits a retry.
        self._latest: dict[tuple[str, str], tuple[int, bool]] = {}

    def record(self, outcome: Outcome) -> None:
        """Outcomes may arrive in any order, because another thread or process may run the retry."""
        id, _, token = outcome.receipt.rpartition(":")
        key = outcome.queue, id
        with self._guard:
            if outcome.state == "dead":
                self._dead.add((outcome.queue, outcome.receipt))
            if int(token) >= self._latest.get(key, (0, False))[0]:
                self._latest[key] = int(token), outcome.state == "retrying"

    def error(self) -> Optional[JobsFailed]:
        with self._guard:
            dead, retrying = len(self._dead), sum(is_retrying for _, is_retrying in self._latest.values())
        if not dead and not retrying:
            return None
        parts = (dead, "moved to dead letters"), (retrying, "will be retried")
        detail = "jobs have failed: " + ", ".join(f"{count} {what}" for count, what in parts if count)
        return JobsFailed(0, {**local("jobs_failed", detail), "outcome": "done", "dead": dead, "retrying": retrying})

    def check(self) -> None:
        """Raises `JobsFailed` if a job has become a dead letter or awaits a retry."""
        if error := self.error():
            raise error
