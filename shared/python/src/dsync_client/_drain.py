"""Tracks which jobs of a drain have failed. Nothing here does I/O."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Literal, NamedTuple, Optional

from ._base_job import BaseJob
from ._errors import JobCancelled, log


@dataclass(frozen=True)
class FailedJobs:
    """The jobs of a drain that have not succeeded. It is false if there are none."""

    #: The number of jobs that became dead letters.
    dead: int = 0
    #: The number of jobs that failed and await a retry.
    retrying: int = 0

    def __bool__(self) -> bool:
        return self.dead + self.retrying > 0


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

    def report(self) -> FailedJobs:
        """Returns the counts at the end of the drain, and logs them if a job has failed."""
        with self._guard:
            failed = FailedJobs(len(self._dead), sum(is_retrying for _, is_retrying in self._latest.values()))
        if failed:
            parts = (failed.dead, "moved to dead letters"), (failed.retrying, "will be retried")
            log.error("jobs have failed: %s", ", ".join(f"{count} {what}" for count, what in parts if count))
        return failed
