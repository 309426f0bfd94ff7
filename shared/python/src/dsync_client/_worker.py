"""A consumer: its threads, and how it stops."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, NoReturn, Optional

from ._clock import CLEAN_UP, now
from ._errors import Error, JobCancelled, JobLost, JobTimedOut, is_missing, log
from ._handler import Handler, Unfit
from ._intake import Intake
from ._job import Job
from ._request import get
from ._retry import Limits, brief
from ._signals import Signals, interruption, is_stop

if TYPE_CHECKING:
    from ._queue import Queue

#: A thread without a job waits so long for one before it looks whether it should stop.
IDLE = 2.0
#: The same while a limit of the queue holds back jobs that are to be drained.
LIMITED = 0.5
#: How often what cannot be waited for is looked at.
GLANCE = 0.05


class Worker:
    """The calling thread is one of its threads, so that with one the function runs where `work` was called."""

    def __init__(
        self, queue: Queue, function: Callable[[Job], object], intake: Callable[[], Intake], drain: bool, stop: threading.Event
    ) -> None:
        self._queue, self._function, self._intake, self._drain, self._stop = queue, function, intake, drain, stop
        self._signals = Signals(wanted=False)
        self._pid = os.getpid()
        self._caller = threading.current_thread()
        self._others: list[threading.Thread] = []
        self._running: dict[threading.Thread, Job] = {}
        self._handlers: list[Handler] = []
        self._intakes: dict[threading.Thread, Intake] = {}
        # Why it ends: no job can be taken or done, now or later.
        self._failures: list[BaseException] = []
        self._abandoned = self._ended = False

    def run(self, threads: int, signals: bool, grace: Optional[float]) -> None:
        self._others = [threading.Thread(target=self._work_aside, name="dsync worker", daemon=True) for _ in range(threads - 1)]
        handler = Handler(self._function)
        with Signals(signals) as self._signals:
            try:
                for thread in self._others:
                    thread.start()
                if grace is not None:
                    threading.Thread(target=self._limit, args=(grace,), name="dsync grace", daemon=True).start()
                self._work(handler)
                while any(thread.is_alive() for thread in self._others) and not self._abandoned:
                    time.sleep(GLANCE)
            except BaseException:
                self._abandoned = True
                raise
            finally:
                self._finish(handler)
        if self._abandoned and self._signals.came is not None:
            raise interruption(self._signals.came)
        if self._signals.deferred:
            raise self._signals.deferred
        if self._failures:
            raise self._failures[0]

    def _finish(self, handler: Handler) -> None:
        self._ended = True
        if self._is_stopping():
            self._stop.set()
        if self._abandoned:
            self._abandon()
            self._cancel()
            until = now() + IDLE + CLEAN_UP
            while now() < until and self._is_winding_up():
                time.sleep(GLANCE)
        handler.close()

    def _is_winding_up(self) -> bool:
        """A cancelled coroutine cleans up. And what was given back may go to a thread that still waits for a job, and must
        then be given back again."""
        is_taking = any(thread.is_alive() and thread not in self._running for thread in self._others)
        return is_taking or any(handler.is_awaiting for handler in self._handlers)

    def _is_stopping(self) -> bool:
        return self._stop.is_set() or self._signals.came is not None or self._abandoned or bool(self._failures)

    def _work_aside(self) -> None:
        try:
            with contextlib.closing(Handler(self._function)) as handler:
                self._work(handler)
        except BaseException as error:  # The caller of `work` gets it.
            self._failures.append(error)

    def _work(self, handler: Handler) -> None:
        self._handlers.append(handler)
        intake = self._intakes[threading.current_thread()] = self._intake()
        try:
            self._serve(handler, intake)
            intake.flush(brief(self._queue.client.timeout) if self._abandoned else None)
        except BaseException:
            intake.flush(brief(self._queue.client.timeout))
            raise
        intake.taking.withdraw()

    def _serve(self, handler: Handler, intake: Intake) -> None:
        wait, pause = 0.0 if self._drain else IDLE, 0.1
        while not self._is_stopping():
            try:
                job = intake.take(wait)
                if self._drain and not job and not self._has_ready():
                    break
            except Error as error:
                if self._drain or not error.retryable:
                    self._failures.append(error)
                    break
                log.warning("no job of %s can be taken now: %s", self._queue.name, error)
                self._sleep(pause)
                pause = min(pause * 2, IDLE)
                continue
            pause = 0.1
            if self._drain:
                wait = 0.0 if job else LIMITED
            elif intake.taking.is_paused:
                self._sleep(1.0)
            if job:
                try:
                    self._do(handler, job, intake)
                finally:
                    job._delivery.let_go()

    def _has_ready(self) -> bool:
        """A pop also finds nothing while a limit of the queue holds jobs back."""
        client = self._queue.client
        try:
            stats = client._call(get("queue/stats", self._queue.name), Limits(client.timeout, steady=True))
        except Error as error:
            if is_missing(error):
                return False
            raise
        return bool(stats["ready"]) and stats["paused"] is None

    def _do(self, handler: Handler, job: Job, intake: Intake) -> None:
        if self._is_stopping():
            self._give_back(job)
            return
        self._running[threading.current_thread()] = job
        try:
            with job:
                self._call(handler, job)
                intake.ran(job)
        except (JobCancelled, JobTimedOut) as error:
            log.warning("%s", error)
        except JobLost as error:
            log.warning("job %s of %s was lost, and may run again: %s", job.id, self._queue.name, error)
        except Error as error:
            log.warning("job %s of %s is not confirmed, and may run again: %s", job.id, self._queue.name, error)
        # After an interruption it stays, to be given back.
        del self._running[threading.current_thread()]

    def _call(self, handler: Handler, job: Job) -> None:
        try:
            handler.run(job)
        except BaseException as error:
            if self._pid != os.getpid():
                _end_child(error)
            if is_stop(error) or (self._signals.urgent and threading.current_thread() is self._caller):
                self._give_back(job)
                raise
            if isinstance(error, Unfit):
                self._failures.append(error)
                self._give_back(job)
                return
            if not self._abandoned and not job._why_stopped() and (job._verdict is None or not isinstance(error, Error)):
                log.exception("job %s of %s failed", job.id, self._queue.name)
            job._fail(error)
        if self._pid != os.getpid():
            _end_child(None)
        if self._signals.urgent and threading.current_thread() is self._caller:
            # The function has swallowed the exception of the second signal, and may not have run to its end.
            self._abandon()

    def _limit(self, grace: float) -> None:
        while not self._ended and not self._is_stopping():
            time.sleep(GLANCE)
        until = now() + grace
        while not self._ended and now() < until:
            time.sleep(GLANCE)
        owing = [thread for thread, intake in list(self._intakes.items()) if intake.has_jobs]
        if not self._ended and (self._running or owing):
            self._abandon()
            if (self._caller in self._running or self._caller in owing) and not self._ended:
                self._signals.repeat()
            self._cancel()

    def _cancel(self) -> None:
        for handler in self._handlers:
            handler.cancel()

    def _abandon(self) -> None:
        """Gives the running jobs back. A function that is not a coroutine cannot be ended, and learns of it by `job.lost`."""
        self._abandoned = True
        jobs = list(self._running.values())
        for job in jobs:
            if job._verdict is None:
                job._verdict = "release", {}
                job.lost.set()
        for job in jobs:
            if not self._give_back(job):
                return
        for intake in list(self._intakes.values()):
            intake.flush(brief(self._queue.client.timeout))

    def _give_back(self, job: Job) -> bool:
        """False if no node has answered."""
        try:
            job._give_back()
        except JobLost:
            pass  # It is back already.
        except Error as error:
            log.warning("job %s of %s comes back when its lease ends: %s", job.id, self._queue.name, error)
            return not error.retryable
        return True

    def _sleep(self, seconds: float) -> None:
        until = now() + seconds
        while now() < until and not self._is_stopping():
            time.sleep(GLANCE)


def _end_child(error: Optional[BaseException]) -> NoReturn:
    """A child that the function has forked ends with the function. It must not become a second worker."""
    code = error.code if isinstance(error, SystemExit) else None if error is None else 1
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(type(error), error, error.__traceback__)
        elif not isinstance(code, (int, type(None))):
            print(code, file=sys.stderr)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code if isinstance(code, int) else int(code is not None))
