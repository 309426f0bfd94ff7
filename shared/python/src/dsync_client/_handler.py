"""Running the function of a worker to its end, whatever kind of function it is."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ._blocks import is_in_loop
from ._job import Job

if TYPE_CHECKING:
    import asyncio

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

    def run(self, job: Job) -> None:
        # A lambda or a decorator hides the kind of a function, but not its result.
        result = self._function(job)
        while inspect.isawaitable(result):
            result = self._await(result)
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise Unfit(_GENERATOR)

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

    def _await(self, awaitable: Awaitable[object]) -> object:
        # Most programs never get here, and need not pay for the import.
        import asyncio

        if is_in_loop():
            if inspect.iscoroutine(awaitable):
                awaitable.close()
            raise Unfit(_IN_LOOP)
        self._loop = self._loop or asyncio.new_event_loop()
        return self._loop.run_until_complete(awaitable)
