"""What a thread of a worker tells and asks the process around it."""

from __future__ import annotations

import math
from typing import Optional

from ._job import Job


class Seat:
    """That of `Queue.work`, whose threads need not heed each other. A supervised process has its own kind."""

    #: Signals go to another thread, and the end of each job is of interest.
    is_supervised = False

    def turn(self) -> Optional[float]:
        """How long the next pop may wait; None if there must be none yet."""
        return math.inf

    def popping(self, key: str, most: int) -> None:
        """A pop is about to be sent."""

    def found_none(self) -> None:
        """It has brought no job."""

    def is_drained(self) -> bool:
        """The queue has nothing ready. False: it is worth looking again."""
        return True

    def admit(self, job: Job) -> bool:
        """Whether the job may run. This may wait. After True, `leave` follows."""
        return True

    def returned(self) -> None:
        """Its function has ended."""

    def leave(self) -> None:
        """The thread is through with it, but for an acknowledgement that travels with the next pop."""

    def report(self, job: Job) -> None:
        """The queue has heard of its end, or never will."""
        if job._afterwards:
            job._afterwards(job)

    def close(self) -> None:
        """The thread ends, and holds no job."""
