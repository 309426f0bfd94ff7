"""What the threads of one process settle among themselves: which job runs alone, when the process has done enough, and
when a drain is over."""

from __future__ import annotations

import math
import os
import sys
import threading
import time
from typing import Optional

from .. import _notes
from .._clock import now
from .._errors import log
from .._job import Job
from .._released_texts import is_lease_over
from .._seat import Seat
from .._worker import GLANCE, LIMITED
from .board import Board
from .options import Options

#: From this attempt on, a lease that has run out makes a job a suspect: it may take its supervisor with it, as in a
#: container that runs out of memory. The first time, an outage or a lost machine is likelier.
DOUBTED_FROM = 3
#: Seconds for which a suspect waits for the other jobs of its process at most, and which each trial has beside its length.
WAIT_MAX, MARGIN = 30.0, 5.0
#: The longest trial of a job of which nobody knows how long it had run.
BLIND_MAX = 3600.0


def trial_of(job: Job) -> Optional[float]:
    """For how long it is to run alone, if it may have ended the process that ran it last. That is not for ever, because it
    may wait for another job. If it outlasts its trial and then ends its process, the next is more than twice as long."""
    error = job.last_error or ""
    is_doubted = is_lease_over(error) and job.attempt >= min(DOUBTED_FROM, job.max_attempts or math.inf)
    if not is_doubted and not _notes.is_crash(error):
        return None
    ran = _notes.run_in(error)
    return MARGIN + (2 * max(0.0, ran[1] - ran[0].begun) if ran else min(job.age, BLIND_MAX))


class Crew:
    def __init__(self, options: Options, board: Board, stop: threading.Event) -> None:
        self.options, self.board, self.stop, self.pid = options, board, stop, os.getpid()
        self.guard = threading.Lock()
        self.running = self.admitted = 0
        #: The threads that hold a job, in any stage, or are asking for one.
        self.busy: set[Seat] = set()
        #: It takes no more jobs.
        self.is_retired = False
        #: The only thread that may take jobs, because it has met a suspect, and until when.
        self.trial: tuple[Optional[Seat], float] = None, 0.0
        #: Counts the moments at which code of the application has begun or ended, which may have pushed a job.
        self.events = 0
        #: The threads that have found their queue empty, each with the events before it looked.
        self.idle: dict[Seat, int] = {}
        self._seats = [0] * len(options.queues)

    def seat(self, queue: int) -> Seat:
        with self.guard:
            self._seats[queue] += 1
            return _Seat(self, queue * self.options.threads + self._seats[queue] - 1)

    @property
    def alone(self) -> Optional[Seat]:
        seat, until = self.trial
        return seat if seat and now() < until else None

    @property
    def is_drained(self) -> bool:
        is_all = len(self.idle) == self.options.threads * len(self.options.queues)
        return is_all and all(seen == self.events for seen in self.idle.values())

    def retire(self, why: str) -> None:
        """The jobs that run, or are being popped, go on to their end."""
        if not self.is_retired:
            self.is_retired = True
            log.info("process %s is replaced: %s", self.pid, why)


class _Seat(Seat):
    is_supervised = True

    def __init__(self, crew: Crew, number: int) -> None:
        self._crew, self._board, self._options, self._number = crew, crew.board, crew.options, number
        self._pops, self._key, self._seen = 0, "", 0
        self._job: Optional[Job] = None
        self._begun = now()

    @property
    def is_over(self) -> bool:
        return self._crew.is_retired

    def turn(self) -> Optional[float]:
        crew = self._crew
        alone, self._seen = crew.alone, crew.events
        # Suspects lie at the head of their queue, so that thread looks for the next before the others go on.
        return math.inf if alone is None else 0.0 if alone is self else None

    def popping(self, key: str, most: int) -> None:
        if key != self._key:
            self._crew.busy.add(self)
            self._pops, self._key = self._pops + 1, key
            self._board.set_pop(self._number, self._pops, key, most)

    def holds_nothing(self) -> None:
        self._key = ""
        self._board.clear_pops(self._number)
        self._crew.busy.discard(self)
        with self._crew.guard:
            if self._crew.alone is self:
                self._crew.trial = None, 0.0

    def is_drained(self) -> bool:
        """A job of any queue may push to this one, so all threads end together."""
        crew, until = self._crew, now() + LIMITED
        with crew.guard:
            crew.idle[self] = self._seen
        while not crew.stop.is_set() and not crew.is_retired:
            with crew.guard:
                if crew.is_drained:
                    break
                if now() >= until if crew.running else self._seen != crew.events:
                    del crew.idle[self]
                    return False
            time.sleep(GLANCE)
        return True

    def admit(self, job: Job) -> bool:
        crew, most = self._crew, self._options.max_jobs_per_process
        trial = trial_of(job) if job.last_error else None
        with crew.guard:
            if crew.alone not in (None, self):
                return False
            crew.trial = (None, 0.0) if trial is None else (self, math.inf)
            crew.running, crew.admitted, crew.events = crew.running + 1, crew.admitted + 1, crew.events + 1
        if trial is not None and not self._begin_trial(job, trial):
            self.leave()
            return False
        if most and crew.admitted >= most:
            crew.retire(f"it has taken {most} jobs")
        if self._options.time_limit:
            job._limit_to(self._options.time_limit)
        self._job, self._begun = job, now()
        run = _notes.Run.after(job.last_error, time.time())
        self._board.set_job(self._number, job.receipt, run, 0.0 if trial is None else now() + trial)
        self._board.set_deadline(self._number, job._lost.deadline)
        return True

    def _begin_trial(self, job: Job, length: float) -> bool:
        """The others may take hours, or wait for this job. And a time limit of its own runs already."""
        crew, until = self._crew, now() + min(WAIT_MAX, (job.time_limit or math.inf) / 10)
        while len(crew.busy) > 1 and now() < until and not crew.stop.is_set():
            time.sleep(GLANCE)
        crew.trial = self, now() + length
        return not crew.stop.is_set()

    def returned(self) -> None:
        # A process that a job has forked shares the board.
        if self._job and self._crew.pid == os.getpid():
            self._job._took = now() - self._begun
            self._board.set_deadline(self._number, math.inf)

    def leave(self) -> None:
        crew, self._job = self._crew, None
        self._board.set_deadline(self._number, math.inf)
        self._board.clear_job(self._number)
        with crew.guard:
            crew.running, crew.events = crew.running - 1, crew.events + 1
        # After a job, so that a process which begins with more than that still does some work.
        if self._options.max_memory_per_process and (size := _resident()) > self._options.max_memory_per_process:
            crew.retire(f"it has {size >> 20} MiB of memory")

    def report(self, job: Job) -> None:
        if job._is_dead or (job._settled and job._verdict and job._verdict[0] == "ack"):
            task, end = f" ({job._task_name})" if job._task_name else "", "a dead letter" if job._is_dead else "done"
            log.info("job %s of %s%s is %s after %.3f s", job.id, job._queue.name, task, end, job._took)
        if not job._afterwards:
            return
        # It is code of the job still: if it ends the process, the one other job that runs has not failed.
        self._board.set_job(self._number, job.receipt, _notes.Run.after(None, time.time()), 0.0)
        self._board.set_deadline(self._number, now() + (self._options.time_limit or math.inf))
        try:
            super().report(job)
        finally:
            self._board.set_deadline(self._number, math.inf)
            self._board.clear_job(self._number)
            with self._crew.guard:
                self._crew.events += 1


def _resident() -> int:
    """Bytes of this process; where the system does not tell, the most that it has had."""
    try:
        with open("/proc/self/statm", "rb") as numbers:
            return int(numbers.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
