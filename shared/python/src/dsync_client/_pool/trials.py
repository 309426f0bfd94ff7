"""Runs the suspects of a crash in the process that pops them, for an application that does not allow an isolation process.

The thread that pops a suspect pauses the other threads, so that a second crash identifies its cause.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Optional

from .._clock import now
from .._job import Job
from .._worker import GLANCE
from .board import Board

#: The longest time that a suspect waits for the running jobs. They may take hours, or be waiting for the suspect.
WAIT_MAX = 30.0
#: How long the other threads get to acknowledge their finished jobs, which a crash would otherwise repeat.
ACK_WAIT = 0.5


class Trials:
    def __init__(self, board: Board, guard: threading.Lock, stop: threading.Event) -> None:
        """`guard` is the lock under which jobs are admitted."""
        self._board, self._guard, self._stop = board, guard, stop
        # The only thread that may start jobs, and until when.
        self._current: tuple[Optional[int], float] = None, 0.0

    def pauses(self, thread: int) -> bool:
        """Returns whether the trial of another thread keeps this one from starting jobs."""
        owner, until = self._current
        return owner != thread and now() < until

    def is_held_by(self, thread: int) -> bool:
        return self._current[0] == thread

    def begin(self, thread: int, job: Job, length: float) -> Optional[float]:
        """Waits for the other jobs, and returns the time at which the trial ends. Returns None if another one is under way."""
        with self._guard:
            if self.pauses(thread):
                return None
            self._current = thread, math.inf
        # The job's own time limit is already running.
        limit = job.time_limit or math.inf
        deadline, last_running = now() + min(WAIT_MAX, limit / 10), now()
        while self._board.busy_threads() - {thread} and now() < deadline and not self._stop.is_set():
            if any(self._board.running()):
                last_running = now()
            elif now() >= last_running + min(ACK_WAIT, limit / 100):
                # The other threads are only waiting for the replies to their pops.
                break
            time.sleep(GLANCE)
        ends_at = now() + length
        self._current = thread, ends_at
        return ends_at

    def end(self, thread: int) -> None:
        if self.is_held_by(thread):
            with self._guard:
                if self.is_held_by(thread):
                    self._current = None, 0.0
