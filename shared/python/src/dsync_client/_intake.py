"""The jobs of a worker's thread before and after they run."""

from __future__ import annotations

import collections
import contextlib
import threading
from typing import TYPE_CHECKING, Optional

from ._clock import now
from ._errors import Error, JobLost, log
from ._job import Job, confirmed, settle
from ._retry import Limits
from ._taking import Taking

if TYPE_CHECKING:
    from ._queue import Queue

#: Jobs that a pop gives at most, less the one that runs at once.
PREFETCH_MAX = 999
#: Jobs that have not started this long after their pop go back, and those that are done are acknowledged.
WAIT_MAX = 1.0


class Intake:
    """Jobs that wait for their turn, and jobs that are done, whose acknowledgement travels with the next pop."""

    def __init__(self, queue: Queue, taking: Taking, prefetch: int) -> None:
        self._queue, self.taking, self._prefetch = queue, taking, prefetch
        # How much of the prefetch is in use. It grows with each quick job: slow ones would only keep jobs from other workers.
        self._ahead = 0
        self._begun = now()
        # Other threads work on these too. A job leaves the last two only when it is settled, or that has failed: so a
        # thread that is interrupted loses none, and whoever comes next sends it again, which does no harm.
        self._waiting: collections.deque[Job] = collections.deque()
        self._done: list[Job] = []
        self._returning: list[Job] = []
        self._timer: Optional[threading.Timer] = None

    @property
    def has_jobs(self) -> bool:
        return bool(self._waiting or self._done or self._returning)

    def take(self, wait: float) -> Optional[Job]:
        """The next job, which is renewed until its delivery is let go. A pop that acknowledges jobs does not wait."""
        if not self._waiting:
            self._pop(wait)
        with contextlib.suppress(IndexError):
            self._begun = now()
            return self._waiting.popleft()
        # The timer has taken them: they must be back before a drain counts what is left.
        self._release()
        return None

    def ran(self, job: Job) -> None:
        """If the job has succeeded, the end of its block leaves the acknowledgement to the next pop."""
        # After its time limit, no renewal would cover an acknowledgement that comes late.
        if job.time_limit is None and job._verdict is None:
            job._on_success = self._succeeded
        else:
            self._ahead = 0

    def flush(self, limits: Optional[Limits] = None) -> None:
        """From any thread: acknowledges the jobs that are done, and gives back those that wait."""
        self._stop_timer()
        self._ahead = 0
        with contextlib.suppress(IndexError):
            while True:
                self._returning.append(self._waiting.popleft())
        self._settle("ack", self._done, limits)
        self._release(limits)

    def _succeeded(self, job: Job) -> None:
        soon_done = int(WAIT_MAX / 2 / max(now() - self._begun, 1e-6))
        self._ahead = min(self._ahead + 1, self._prefetch, soon_done)
        job._delivery.keep()
        self._done.append(job)

    def _pop(self, wait: float) -> None:
        self._stop_timer()
        self._release()
        done = list(self._done)
        try:
            jobs = self.taking.take(0.0 if done else wait, 1 + self._ahead, done)
        except Error:
            if not done:
                raise
            # An acknowledgement is tried for as long as its lease lasts; then the outage may be over.
            self._settle("ack", self._done)
            jobs = self.taking.take(0.0, 1)
        for job in jobs:
            job._delivery.keep()
        # The time limit of a job would run while it waits.
        count = next((at for at, job in enumerate(jobs) if at and job.time_limit), len(jobs))
        self._waiting.extend(jobs[:count])
        self._returning.extend(jobs[count:])
        for job in done:
            if job.receipt in self.taking.acknowledged:
                confirmed(job)
                _strike(job, self._done)
        self._settle("ack", self._done)
        self._release()
        if count > 1:
            self._timer = threading.Timer(WAIT_MAX, self.flush)
            self._timer.name, self._timer.daemon = "dsync prefetch", True
            self._timer.start()

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer:
            timer.cancel()

    def _release(self, limits: Optional[Limits] = None) -> None:
        """Without limits, for as long as the lease lasts: an outage must not cost these jobs an attempt."""
        self._settle("release", self._returning, limits)

    def _settle(self, verb: str, listed: list[Job], limits: Optional[Limits] = None) -> None:
        jobs = list(listed)
        try:
            settle(self._queue, verb, jobs, limits)
        except Error as error:
            fate = "was lost" if isinstance(error, JobLost) else "is not confirmed"
            fate = f"{fate}, and may run again" if verb == "ack" else "comes back when its lease ends"
            for job in jobs:
                if not job._settled:
                    log.warning("job %s of %s %s: %s", job.id, self._queue.name, fate, error)
        for job in jobs:
            _strike(job, listed)


def _strike(job: Job, listed: list[Job]) -> None:
    with contextlib.suppress(ValueError):  # Another thread was first.
        listed.remove(job)
        job._delivery.let_go()
