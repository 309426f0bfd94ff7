"""A consumer for asyncio: one task takes jobs, and each job has a task."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Optional

from .._base_job import settle
from .._clock import ATTEMPT, CLEAN_UP, POLL
from .._errors import Error, JobLost, log
from .._handler import Unfit, check_result
from .._outcome import keep_result, log_failure, log_unconfirmed
from .._queue_calls import JOBS_MAX, QueueCalls
from .._retry import brief
from .._signals import is_stop
from .._taking import Taking
from .._worker import IDLE, LIMITED
from ._job import AsyncJob


class Worker:
    def __init__(
        self,
        queue: QueueCalls[AsyncJob],
        function: Callable[[AsyncJob], Awaitable[object]],
        taking: Taking[AsyncJob],
        concurrency: int,
        *,
        drain: bool,
        results: bool,
    ) -> None:
        self._queue, self._function, self._taking, self._concurrency = queue, function, taking, concurrency
        self._drain, self._results = drain, results
        self._tasks: set[asyncio.Task[None]] = set()
        self._has_room = asyncio.Event()
        # The jobs whose function has not ended.
        self._unfinished: dict[AsyncJob, asyncio.Task[None]] = {}
        self._is_abandoned = self._is_stopping = self._is_taking = False
        # Why it ends: no job can be taken or done, now or later.
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    async def run(self, stop: asyncio.Event, grace: Optional[float]) -> None:
        if stop.is_set():
            return
        serving, stopped = asyncio.ensure_future(self._serve(stop)), asyncio.ensure_future(stop.wait())
        try:
            ends: list[asyncio.Future[Any]] = [serving, stopped, self._failure]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            self._is_stopping = True
            # A pop may end by itself, also after the grace. If it were given up, a proxy could hide that,
            # and it would take a job for nobody.
            if self._is_taking:
                asyncio.get_running_loop().call_later(POLL + ATTEMPT, serving.cancel)
            else:
                serving.cancel()
            await asyncio.wait([serving, *self._tasks], timeout=grace)
        except BaseException:
            serving.cancel()
            raise
        finally:
            stopped.cancel()
            await self._queue.client._runtime.surely(self._wind_up(serving, self._abandon()))
        if self._failure.done():
            raise self._failure.result()

    def _abandon(self) -> list[AsyncJob]:
        """Gives the jobs that are cut short."""
        self._is_abandoned = True
        for job, task in self._unfinished.items():
            job._verdict = job._verdict or ("release", {})
            task.cancel()
        return list(self._unfinished)

    async def _wind_up(self, serving: asyncio.Task[None], cut_short: list[AsyncJob]) -> None:
        """A job goes back when its function has cleaned up, and here if that takes long, or has never begun."""
        await asyncio.wait([serving])
        await self._taking.withdraw()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLEAN_UP)
        # The others are being reported, for as long as their lease lasts.
        left = [job for job in cut_short if not job._settled and job._verdict == ("release", {})]
        for job in left:
            job._lost.set()
        await self._give_back(left)

    async def _give_back(self, jobs: list[AsyncJob]) -> None:
        try:
            await settle(self._queue, "release", jobs, brief(self._queue.client.timeout))
        except Error as error:
            if not isinstance(error, JobLost):
                log.warning("%d jobs of %s come back when their leases end: %s", len(jobs), self._queue.name, error)

    async def _take(self, wait: float) -> list[AsyncJob]:
        self._is_taking = True
        try:
            return await self._taking.take(wait, min(JOBS_MAX, self._concurrency - len(self._tasks)))
        finally:
            self._is_taking = False

    async def _serve(self, stop: asyncio.Event) -> None:
        wait, pause = 0.0 if self._drain else POLL, 0.1
        while True:
            while len(self._tasks) >= self._concurrency:
                await self._room(None)
            try:
                was_idle = not self._tasks
                jobs = await self._take(wait)
                if self._is_stopping or stop.is_set():
                    await self._queue.client._runtime.surely(self._give_back(jobs))
                    return
                if self._drain and not jobs and not await self._queue._has_ready():
                    # A job that runs may push another.
                    if was_idle:
                        return
                    await self._room(LIMITED if self._tasks else 0)
                    wait = 0.0
                    continue
            except Exception as error:
                if self._is_stopping:
                    return
                if self._drain or not isinstance(error, Error) or not error.retryable:
                    self._fail(error)
                    return
                log.warning("no job of %s can be taken now: %s", self._queue.name, error)
                await asyncio.sleep(pause)
                pause = min(pause * 2, IDLE)
                continue
            pause = 0.1
            for job in jobs:
                self._begin(job)
            if self._drain:
                wait = 0.0 if jobs else LIMITED
            elif self._taking.is_paused:
                await asyncio.sleep(1.0)

    async def _room(self, timeout: Optional[float]) -> None:
        """Waits until a job has ended."""
        self._has_room.clear()
        timer = None if timeout is None else asyncio.get_running_loop().call_later(timeout, self._has_room.set)
        try:
            await self._has_room.wait()
        finally:
            if timer:
                timer.cancel()

    def _begin(self, job: AsyncJob) -> None:
        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            self._unfinished.pop(job, None)
            self._has_room.set()

        task = asyncio.get_running_loop().create_task(self._do(job), name=f"dsync job {job.id}")
        self._tasks.add(task)
        self._unfinished[job] = task
        task.add_done_callback(ended)

    async def _do(self, job: AsyncJob) -> None:
        try:
            async with job:
                await self._call(job)
        except Error as error:
            log_unconfirmed(job, error)

    async def _call(self, job: AsyncJob) -> None:
        try:
            result = await self._result(job)
        except BaseException as error:
            if isinstance(error, GeneratorExit) or is_stop(error):
                raise
            if isinstance(error, asyncio.CancelledError):
                # When a program ends, all its tasks are cancelled at once, and `run` may hear of it after this one.
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
            self._unfinished.pop(job, None)
            self._failed(job, error)
            return
        self._unfinished.pop(job, None)
        if self._results and result is not None and job._verdict is None and not job._why_stopped():
            await keep_result(job, result)

    async def _result(self, job: AsyncJob) -> object:
        result: object = self._function(job)
        while inspect.isawaitable(result) or isinstance(result, concurrent.futures.Future):
            result = await (result if inspect.isawaitable(result) else asyncio.wrap_future(result))
        check_result(result)
        return result

    def _failed(self, job: AsyncJob, error: BaseException) -> None:
        if isinstance(error, Unfit):
            job._verdict = "release", {}
            self._fail(error)
            return
        if not (self._is_abandoned or job._lost.is_set()) and (job._verdict is None or not isinstance(error, Error)):
            log_failure(job, error)
        job._fail(error)

    def _fail(self, error: BaseException) -> None:
        if not self._failure.done():
            self._failure.set_result(error)
