"""Locks in the tasks of asyncio."""

from __future__ import annotations

import asyncio
import concurrent.futures
import gc
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Optional

from proxy import Fault, Seen
from support import LEASE, LONG, Case, aside

from dsync_client import Client, Deadlock, Lock, LockLost, NotAcquired


async def block(lock: Lock) -> None:
    async with lock:
        await asyncio.sleep(LEASE)


async def in_pool(lock: Lock) -> None:
    await asyncio.to_thread(lock.acquire)


class Tasks(Case):
    def play(self, main: Coroutine[object, object, None]) -> None:
        aside(lambda: asyncio.run(main)).result(2 * LONG)

    async def soon(self, condition: Callable[[], object]) -> None:
        await asyncio.wrap_future(aside(lambda: self.until(condition)))

    async def cancel(self, work: Awaitable[None], when: Callable[[], object]) -> None:
        task = asyncio.ensure_future(work)
        await self.soon(when)
        task.cancel()
        await asyncio.wait([task])
        self.assertTrue(task.cancelled())


class Blocks(Tasks):
    def test_waiters_leave_the_pool_to_the_holder(self) -> None:
        lock, tokens = self.client.lock(self.name, ttl=LEASE), []

        async def view() -> None:
            async with lock as held:
                holders = await asyncio.to_thread(self.client.holders, self.name)
                self.assertEqual([held.token, lock.token], [holders[0].token] * 2)
                tokens.append(held.token)

        async def serve() -> None:
            asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(1))
            await asyncio.gather(*(view() for _ in range(10)))

        self.play(serve())
        self.assertEqual((len(set(tokens)), self.shown("holders")), (10, []))

    def test_a_task_neither_waits_for_itself_nor_frees_the_block_of_another(self) -> None:
        lock = self.client.lock(self.name)

        async def other() -> None:
            self.assertRaises(LockLost, lock.release)

        async def main() -> None:
            async with lock:
                with self.assertRaises(Deadlock):
                    await block(lock)
                await asyncio.ensure_future(other())

        self.play(main())

    def test_what_a_task_has_received_from_a_pool_stays(self) -> None:
        self.play(in_pool(self.client.lock(self.name)))
        gc.collect()
        self.assertRaises(NotAcquired, self.client.lock(self.name, wait=1).acquire)


class Cancellations(Tasks):
    def test_a_cancelled_wait_leaves_the_line(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE)
        with self.client.lock(self.name):
            for way in (block, in_pool):
                self.play(self.cancel(way(lock), lambda: self.shown("waiters")))
                self.until(lambda: not self.shown("waiters"))

    def test_a_cancelled_block_releases(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE)
        self.play(self.cancel(block(lock), lambda: lock.token))
        self.until(lambda: not self.shown("holders"))

    def test_a_grant_that_comes_after_the_cancellation_is_released(self) -> None:
        cancelled = threading.Event()

        def delay(_: Seen) -> Optional[Fault]:
            cancelled.wait(LONG)
            return None

        async def visit(way: Callable[[Lock], Awaitable[None]]) -> None:
            cancelled.clear()
            proxy = self.proxy(delay)
            lock = Client(proxy.address).lock(self.name, ttl=LEASE)
            await self.cancel(way(lock), lambda: proxy.count("acquire"))
            cancelled.set()
            await self.soon(lambda: proxy.count("release") and not self.shown("holders"))

        for way in (block, in_pool):
            self.play(visit(way))
