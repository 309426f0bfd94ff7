"""Running the function of a worker to its end, whatever kind of function it is."""

from __future__ import annotations

import contextlib
import inspect
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ._blocks import is_in_loop
from ._job import Job
from ._signals import is_stop

if TYPE_CHECKING:
    import asyncio

#: How often a coroutine's job is looked at, to see whether it must stop.
LOOK = 0.1

_GENERATOR = "a generator cannot handle jobs: calling it runs none of its code"
_IN_LOOP = "work() would block this event loop, and cannot run a coroutine in it: use asyncio.to_thread(queue.work, handler)"


class Unfit(TypeError):
    """The function cannot do any job, which is no failure of the job."""


def check(function: Callable[[Job], object]) -> None:
    """Refuses what can be seen to be unfit before a job is taken."""
    if not callable(function):
        raise Unfit(f"work() needs a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Unfit(_GENERATOR)
    if inspect.iscoroutinefunction(function) and is_in_loop():
        raise Unfit(_IN_LOOP)


class Handler:
    """The function, for one thread. Its coroutines share one event loop, so that they can share connections too."""

    def __init__(self, function: Callable[[Job], object]) -> None:
        self._function = function
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Future[Any] | None = None
        self._cancelled = False

    def run(self, job: Job) -> None:
        # A lambda or a decorator hides the kind of a function, but not its result.
        result: Any = self._function(job)
        while True:
            if inspect.isawaitable(result) or _is(result, "concurrent.futures", "Future"):
                result = self._await(result, job)
            elif _is(result, "multiprocessing.pool", "AsyncResult"):
                result = result.get()
            else:
                break
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise Unfit(_GENERATOR)

    @property
    def is_awaiting(self) -> bool:
        return self._task is not None

    def cancel(self) -> None:
        """From any thread: cancels what is awaited for a job, now or later."""
        # Only once: a second cancellation would interrupt its cleaning up.
        is_first, self._cancelled, task = not self._cancelled, True, self._task
        if task and is_first:
            with contextlib.suppress(RuntimeError):  # The loop was closed.
                task.get_loop().call_soon_threadsafe(task.cancel)

    def close(self) -> None:
        if self._loop is None:
            return
        import asyncio

        loop, self._loop = self._loop, None
        with contextlib.closing(loop):
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            if tasks:
                loop.run_until_complete(asyncio.wait(tasks, timeout=1))
            loop.run_until_complete(loop.shutdown_asyncgens())

    def _await(self, awaitable: Any, job: Job) -> object:
        # Most programs never get here, and need not pay for the import.
        import asyncio

        if is_in_loop():
            if inspect.iscoroutine(awaitable):
                awaitable.close()
            raise Unfit(_IN_LOOP)
        loop = self._loop = self._loop or asyncio.new_event_loop()
        start = asyncio.ensure_future if inspect.isawaitable(awaitable) else asyncio.wrap_future
        task = self._task = start(awaitable, loop=loop)
        if self._cancelled:
            task.cancel()
        elif isinstance(task, asyncio.Task):
            loop.call_later(LOOK, self._watch, task, job)
        try:
            return loop.run_until_complete(task)
        except BaseException as error:
            # `sys.exit` in another task stops the loop. The job has failed, and must not go on during the next.
            if not is_stop(error):
                _end(task)
            raise
        finally:
            self._task = None

    def _watch(self, task: asyncio.Future[Any], job: Job) -> None:
        """Cancels a coroutine whose job was cancelled or has reached its time limit."""
        if task.done() or self._cancelled:
            return
        if job._why_stopped():
            task.cancel()
        else:
            task.get_loop().call_later(LOOK, self._watch, task, job)


def _end(task: asyncio.Future[Any]) -> None:
    task.cancel()
    while not task.done():
        try:
            task.get_loop().run_until_complete(task)
        except BaseException as error:
            if is_stop(error):
                raise


def _is(value: object, module: str, name: str) -> bool:
    """As `isinstance`, without an import."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))
