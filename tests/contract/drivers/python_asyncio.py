"""The driver of the Python client for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import gc
import os
import pickle
import signal
import sys
import threading
from collections.abc import AsyncIterator

from dsync_client import Deadlock, Error, LockLost, NotAcquired
from dsync_client.aio import AsyncClient, AsyncJob, AsyncLock, AsyncQueue


def say(*words: object) -> None:
    line = " ".join(map(str, words)).replace("\n", " ")
    os.write(1, f"{line}\n".encode())


class Steps:
    """The lines of stdin. A thread reads them, which does not keep the program from ending."""

    def __init__(self) -> None:
        self._lines: asyncio.Queue[str] = asyncio.Queue()
        threading.Thread(target=self._read, args=(asyncio.get_running_loop(),), daemon=True).start()

    def _read(self, loop: asyncio.AbstractEventLoop) -> None:
        with open(0, "rb", buffering=0, closefd=False) as stdin, contextlib.suppress(RuntimeError):
            for line in iter(stdin.readline, b""):
                loop.call_soon_threadsafe(self._lines.put_nowait, line.decode().strip())
            loop.call_soon_threadsafe(self._lines.put_nowait, "")

    async def next(self) -> str:
        """Empty at the end."""
        line = await self._lines.get()
        if not line:
            self._lines.put_nowait(line)
        return line

    async def __aiter__(self) -> AsyncIterator[str]:
        while line := await self.next():
            yield line


def report(error: Error) -> None:
    if isinstance(error, NotAcquired):
        say("refused")
    elif isinstance(error, LockLost):
        say("lost", error)
    else:
        say("failed", error.outcome, error)


async def keep(lock: AsyncLock, steps: Steps) -> None:
    async with contextlib.AsyncExitStack() as block:
        await block.enter_async_context(lock)
        say("held", lock.token)
        try:
            async for step in steps:
                if step == "check":
                    await lock.check()
                    say("valid")
                elif step == "drop":
                    block.pop_all()
                    return
                else:
                    break
        except asyncio.CancelledError:
            # The end of the block waits for the nodes, and the work has stopped before that.
            if lock.lost.is_set():
                say("lost")
            raise
    say("released")


async def hold(client: AsyncClient, steps: Steps, name: str, ttl: str, wait: str) -> None:
    task = asyncio.create_task(keep(client.lock(name, ttl=int(ttl), wait=int(wait), owner=os.environ["OWNER"]), steps))
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, task.cancel)
    try:
        await task
    except asyncio.CancelledError:
        say("cancelled")
    except Error as error:
        report(error)
        async for step in steps:
            if step == "copy":
                again = pickle.loads(pickle.dumps(copy.deepcopy(error)))
                assert (type(again), str(again), again.outcome) == (type(error), str(error), error.outcome)
                say("copied")
            elif isinstance(error, LockLost):
                report(error)
    gc.collect()
    async for _ in steps:
        pass


async def nest(client: AsyncClient, steps: Steps, mode: str, outer: str, inner: str, tasks: str) -> None:
    def lock(name: str) -> AsyncLock:
        return client.lock(name, shared=mode == "shared", permits=2 if mode == "permits" else None, owner=os.environ["OWNER"])

    async def enter() -> None:
        try:
            async with lock(inner):
                say("entered")
                while not os.path.exists("gate"):
                    await asyncio.sleep(0.05)
        except Deadlock:
            say("deadlock")

    async with lock(outer):
        say("held")
        await steps.next()
        others = asyncio.gather(*(enter() for _ in range(int(tasks) - 1)))
        await enter()
        await others
    say("released")


async def push(queue: AsyncQueue, steps: Steps, payload: str, id: str | None = None) -> None:
    while True:
        try:
            await queue.push(payload, id=id)
            say("pushed")
        except Error as error:
            report(error)
            id = error.job_id
        if not await steps.next():
            return


async def batch(queue: AsyncQueue, count: str) -> None:
    try:
        await queue.push_many(["ok"] * int(count))
        say("pushed")
    except Error as error:
        if len(error.undone) < int(count):
            say("partly")
        else:
            report(error)


async def handle(job: AsyncJob) -> None:
    say("started")
    while job.text == "gate" and not os.path.exists("gate"):
        await asyncio.sleep(0.05)
    if job.text == "fail":
        raise ValueError("é☃" * 100 + os.fsdecode(b"\xff\xfe\0\n+&%zz") + "é☃" * 2000)
    if job.text == "flaky" and not os.path.exists("flaky"):
        os.mkdir("flaky")
        raise ValueError("flaky")
    if job.text == "crash":
        raise asyncio.CancelledError
    if job.text == "quit":
        sys.exit(0)
    say("ended")


async def work(queue: AsyncQueue, step: str, lease: str) -> None:
    stop, grace = asyncio.Event(), 1 if step == "hurry" else None
    length = None if lease == "-" else int(lease)
    task = asyncio.create_task(queue.work(handle, lease=length, drain=step in ("drain", "defer"), stop=stop, grace=grace))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: task.cancel() if stop.is_set() else stop.set())
    with contextlib.suppress(asyncio.CancelledError):
        if failed := await task:
            sys.exit(82 if failed.dead else 75)


async def main(step: str, name: str, *more: str) -> None:
    nodes, timeout, steps = os.environ["NODES"].split(","), os.environ.get("TIMEOUT"), Steps()
    token = os.environ.get("DSCTL_TOKEN")
    client = AsyncClient(*nodes, token=token, timeout=int(timeout)) if timeout else AsyncClient(*nodes, token=token)
    async with client:
        say("ready")
        await steps.next()
        if step == "hold":
            await hold(client, steps, name, *more)
        elif step == "nest":
            await nest(client, steps, name, *more)
        elif step == "push":
            await push(client.queue(name), steps, *more)
        elif step == "batch":
            await batch(client.queue(name), *more)
        else:
            await work(client.queue(name), step, *more)


asyncio.run(main(*sys.argv[1:]))
