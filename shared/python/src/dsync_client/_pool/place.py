"""One of the processes of a worker, and those that follow it."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Optional

from .._client import Client
from .._clock import now
from .._errors import log
from .._request import Request
from . import child, estate
from .board import CONTEXT, Board, Order, State
from .options import Options

#: The pauses after a false start: doubled each time. A process that has lived for the longest has started well.
PAUSE_MIN, PAUSE_MAX = 0.1, 5.0
#: For so long at least, what a process has held is given back while no node answers.
TO_SETTLE = 60.0


class Place:
    def __init__(self, load: child.Load, client: Client, options: Options) -> None:
        self._load, self._client, self._options = load, client, options
        self._pipe: Optional[Connection] = None
        self._estate: list[Request] = []
        self._settling: Optional[threading.Thread] = None
        self._is_killed, self._beat = False, 0.0
        self.process: Optional[BaseProcess] = None
        self.board = Board(1)
        self.starts_at, self._working_since = now(), math.inf
        #: Processes in a row that have died while they started, or soon after that without a job.
        self.false_starts = 0
        self.has_crashed = False

    @property
    def is_settling(self) -> bool:
        return self._settling is not None and self._settling.is_alive()

    @property
    def beat(self) -> float:
        """As that of the board. A place that waits for the cluster, or is to stay empty, counts as alive."""
        is_over = not self.process and (self.starts_at == math.inf or self.board.order is not Order.WORK)
        self._beat = time.time() if self.is_settling or is_over else self.board.beat or self._beat
        return self._beat

    def start(self) -> None:
        self.board, self._is_killed = Board(self._options.threads * len(self._options.queues)), False
        self._working_since = math.inf
        self._pipe, theirs = CONTEXT.Pipe(duplex=False)
        with theirs:
            self.process = CONTEXT.Process(target=child.run, args=(self._load, self._options, self.board, theirs))
            self.process.start()

    def kill(self, why: str) -> None:
        if self.process and self.process.is_alive():
            log.error("process %s is killed: %s", self.process.pid, why)
            self._is_killed = True
            self.process.kill()
            self.process.join(1)

    def reap(self) -> Optional[State]:
        """If its process has just ended: in which state."""
        if not self.process:
            return None
        is_alive = self.process.is_alive()
        self._listen()
        if is_alive:
            if self.board.state is not State.STARTING:
                self._working_since = min(self._working_since, now())
            return None
        state, pid, code = self.board.state, self.process.pid, self.process.exitcode or 0
        self.process.close()
        self.process = None
        if pid:
            child.kill_group(pid)
        how = f"signal {-code}" if code < 0 else f"code {code}"
        if state in (State.STARTING, State.WORKING):
            log.error("process %s has ended with %s%s", pid, how, " while it started" if state is State.STARTING else "")
            self.has_crashed = True
        elif self._estate:
            log.warning("process %s has ended while jobs were running", pid)
        is_young = now() < self._working_since + PAUSE_MAX and not self.board.has_had_job and not self._is_killed
        is_false_start = state is State.STARTING or (state is State.WORKING and is_young)
        self.false_starts = self.false_starts + 1 if is_false_start else 0
        pause = min(PAUSE_MIN * 2**self.false_starts, PAUSE_MAX) if is_false_start else 0
        self.starts_at = math.inf if state is State.DRAINED else now() + pause
        self._settle(how if state is State.WORKING else None)
        return state

    def _settle(self, crash: Optional[str]) -> None:
        """In a thread, so that an outage does not keep the supervisor from its other processes."""
        board, options, until = self.board, self._options, now() + max(TO_SETTLE, self._options.lease or 0)
        requests, self._estate = self._estate + estate.verdicts_after(board, options, crash, self._is_killed), []
        pops = estate.pops_of(board, options)
        if requests or pops:
            settlement = estate.Settlement(self._client, lambda: board.order is Order.WORK and now() < until)
            self._settling = threading.Thread(target=settlement.run, args=(requests, pops), name="dsync estate", daemon=True)
            self._settling.start()

    def _listen(self) -> None:
        """A child says one thing at most: what it holds as it ends."""
        if self._pipe and self._pipe.poll():
            with self._pipe, contextlib.suppress(EOFError, OSError):
                self._estate = self._pipe.recv()
            self._pipe = None
