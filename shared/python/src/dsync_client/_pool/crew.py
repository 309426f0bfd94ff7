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


def is_suspect(job: Job) -> bool:
    """Whether it may have ended the process that ran it last."""
    error = job.last_error or ""
    return _notes.is_crash(error) or (is_lease_over(error) and job.attempt >= min(DOUBTED_FROM, job.max_attempts or math.inf))


class Crew:
    def __init__(self, options: Options, board: Board, stop: threading.Event) -> None:
        self.options, self.board, self.stop, self.pid = options, board, stop, os.getpid()
        self.guard = threading.Lock()
        self.running = self.admitted = 0
        #: The only thread that may take jobs, because it has met a suspect.
        self.alone: Optional[Seat] = None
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
    def is_drained(self) -> bool:
        is_all = len(self.idle) == self.options.threads * len(self.options.queues)
        return is_all and all(seen == self.events for seen in self.idle.values())

    def retire(self, why: str) -> None:
        """The running jobs go on to their end."""
        if not self.stop.is_set():
            self.stop.set()
            log.info("process %s is replaced: %s", self.pid, why)


class _Seat(Seat):
    is_supervised = True

    def __init__(self, crew: Crew, number: int) -> None:
        self._crew, self._board, self._options, self._number = crew, crew.board, crew.options, number
        self._pops, self._key, self._seen = 0, "", 0
        self._job: Optional[Job] = None
        self._begun = now()

    def turn(self) -> Optional[float]:
        crew = self._crew
        alone, self._seen = crew.alone, crew.events
        # Suspects lie at the head of their queue, so that thread looks for the next before the others go on.
        return math.inf if alone is None else 0.0 if alone is self and not crew.running else None

    def popping(self, key: str, most: int) -> None:
        if key != self._key:
            self._pops, self._key = self._pops + 1, key
            self._board.set_pop(self._number, self._pops, key, most)

    def found_none(self) -> None:
        if self._crew.alone is self:
            self._crew.alone = None

    def is_drained(self) -> bool:
        """A job of any queue may push to this one, so all threads end together."""
        crew, until = self._crew, now() + LIMITED
        with crew.guard:
            crew.idle[self] = self._seen
        while not crew.stop.is_set():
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
        while not (is_admitted := self._try_to_admit(job)):
            # A time limit of its own would run while it waits: it goes back, and is taken again when the others have ended.
            if crew.alone is not self or crew.stop.is_set() or job._has_own_limit:
                break
            time.sleep(GLANCE)
        if not is_admitted:
            return False
        if most and crew.admitted >= most:
            crew.retire(f"it has taken {most} jobs")
        if self._options.time_limit:
            job._limit_to(self._options.time_limit)
        self._job, self._begun = job, now()
        self._board.set_job(self._number, job.receipt, _notes.Run.after(job.last_error, time.time()))
        self._board.set_deadline(self._number, job._lost.deadline)
        return True

    def _try_to_admit(self, job: Job) -> bool:
        crew, most = self._crew, self._options.max_jobs_per_process
        with crew.guard:
            if crew.alone not in (None, self) or crew.admitted == most:
                return False
            crew.alone = self if job.last_error and is_suspect(job) else None
            if crew.alone and crew.running:
                return False
            crew.running, crew.admitted, crew.events = crew.running + 1, crew.admitted + 1, crew.events + 1
            return True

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
        self._board.set_deadline(self._number, now() + (self._options.time_limit or math.inf))
        try:
            super().report(job)
        finally:
            self._board.set_deadline(self._number, math.inf)
            with self._crew.guard:
                self._crew.events += 1

    def close(self) -> None:
        self._board.clear_pops(self._number)


def _resident() -> int:
    """Bytes of this process; where the system does not tell, the most that it has had."""
    try:
        with open("/proc/self/statm", "rb") as numbers:
            return int(numbers.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
