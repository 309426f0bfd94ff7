"""The client for asyncio: its locks, its cache and its connections. The contract's suite has it under faults of nodes."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import inspect
import random
import signal
import sys
import threading
import unittest
from unittest import mock

from proxy import Fault, always, once
from support import LEASE, LONG, NODES, AsyncCase, aside, awaited, eventually

from dsync_client import Cache, Client, Deadlock, Job, Lock, LockLost, NotAcquired, Queue, Schedules, Unavailable, _http, aio
from dsync_client._settings import Address
from dsync_client.aio import AsyncClient


class Names(unittest.TestCase):
    def test_it_has_the_names_and_arguments_of_the_blocking_client(self) -> None:
        for blocking in (Client, Lock, Queue, Job, Cache, Schedules):
            other = getattr(aio, f"Async{blocking.__name__}")
            names = [name for name in dir(blocking) if not name.startswith("_")]
            self.assertEqual(names, [name for name in dir(other) if not name.startswith("_")])
            for name in names:
                if inspect.isfunction(getattr(blocking, name)) and name != "work":
                    ours, theirs = (inspect.signature(getattr(one, name)).parameters.values() for one in (blocking, other))
                    self.assertEqual([(one.name, one.default) for one in ours], [(one.name, one.default) for one in theirs])


class Locks(AsyncCase):
    @awaited
    async def test_tasks_take_turns_without_threads(self) -> None:
        lock, tokens, threads = self.aio.lock(self.name), [], set(threading.enumerate())

        async def enter() -> None:
            async with lock:
                tokens.append(lock.token)
                await asyncio.sleep(0.01)
                tokens.append(lock.token)
                self.assertLessEqual(set(threading.enumerate()), threads)

        await asyncio.gather(*(enter() for _ in range(20)))
        self.assertEqual((tokens, len(set(tokens))), (sorted(tokens), 20))

    @awaited
    async def test_a_lock_is_renewed_converted_and_not_entered_twice(self) -> None:
        async with self.aio.lock(self.name, ttl=6, shared=True) as lock:
            await asyncio.sleep(7)
            await lock.convert("exclusive")
            self.assertEqual([one.mode for one in await self.aio.holders(self.name)], ["exclusive"])
            with self.assertRaises(Deadlock):
                await self.aio.lock(self.name).acquire()
            with self.assertRaises(NotAcquired):
                await self.aio.lock(self.name, wait=0).acquire()

    @awaited
    async def test_a_task_that_a_block_starts_gets_the_lock_after_the_block(self) -> None:
        async def follow() -> int:
            async with self.aio.lock(self.name) as second:
                return second.token

        async with self.aio.lock(self.name) as first:
            task = asyncio.create_task(follow())
            await eventually(lambda: task.done() or self.shown("waiters"))
        self.assertGreater(await task, first.token)

    @awaited
    async def test_a_lost_lock_cancels_its_block_and_nothing_after_it(self) -> None:
        with self.assertRaises(LockLost):
            async with self.aio.lock(self.name, ttl=LEASE) as lock:
                self.take_away(lock.token)
                await asyncio.sleep(LONG)
        await asyncio.sleep(0.1)
        task = asyncio.current_task()
        if sys.version_info >= (3, 11) and task:
            self.assertEqual(task.cancelling(), 0)

    @awaited
    async def test_a_block_that_swallows_its_cancellation_gets_another(self) -> None:
        with self.assertRaises(LockLost):
            async with self.aio.lock(self.name, ttl=LEASE) as lock:
                self.take_away(lock.token)
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(LONG)
                await asyncio.sleep(LONG)
                self.fail("it has run on")

    @awaited
    async def test_an_outage_cancels_the_block_when_the_lease_ends(self) -> None:
        proxy = self.proxy(always("lock/renew", Fault.HANG))
        with self.assertRaisesRegex(LockLost, "not renewed"):
            async with AsyncClient(proxy.address).lock(self.name, ttl=2):
                await asyncio.sleep(LONG)

    @awaited
    async def test_the_loss_of_a_bare_grant_is_only_told(self) -> None:
        held = await self.aio.lock(self.name, ttl=LEASE).acquire()
        self.take_away(held.token)
        await held.lost.wait()
        with self.assertRaises(LockLost):
            await held.release()

    @awaited
    async def test_a_decorated_function_holds_the_lock(self) -> None:
        @self.aio.locked("{name}")
        async def count(name: str) -> int:
            return len(await self.aio.holders(name))

        self.assertEqual(await count(self.name), 1)
        self.assertRaisesRegex(TypeError, "not an async function", self.aio.locked(self.name), lambda: None)


class Cancellation(AsyncCase):
    async def hold(self, client: AsyncClient) -> None:
        async with client.lock(self.name, ttl=LEASE):
            await asyncio.sleep(LONG)

    @awaited
    async def test_a_cancelled_waiter_has_left_the_line_when_the_client_is_closed(self) -> None:
        async with self.aio.lock(self.name, ttl=LEASE):
            task = asyncio.create_task(self.hold(self.aio))
            await eventually(lambda: self.shown("waiters"))
            task.cancel()
            await asyncio.wait([task])
            await self.aio.close()
            self.assertEqual(self.shown("waiters"), [])

    @awaited
    async def test_a_cancelled_wait_ends_before_its_withdrawal_in_an_outage(self) -> None:
        proxy = self.proxy(always("lock/acquire", Fault.HOLD_ANSWER))
        task = asyncio.create_task(self.hold(AsyncClient(proxy.address)))
        await eventually(lambda: self.shown("holders"))
        with mock.patch("dsync_client._retry.CLEAN_UP", LEASE):
            task.cancel()
            await asyncio.wait([task], timeout=LONG / 4)
        self.assertTrue(task.cancelled())
        proxy.rule = None
        await eventually(lambda: not self.shown("holders"))

    def test_the_end_of_a_loop_does_not_wait_again_after_close(self) -> None:
        proxy = self.proxy(always("lock/acquire", Fault.HANG))
        patient = mock.patch("dsync_client.aio._tasks.CLEAN_UP", LEASE)
        self.addCleanup(patient.stop)

        async def main() -> None:
            async with AsyncClient(proxy.address) as client:
                task = asyncio.create_task(self.hold(client))
                await eventually(lambda: proxy.count("acquire"))
                task.cancel()
                await asyncio.wait([task])
            patient.start()

        aside(lambda: asyncio.run(main())).result(LONG)

    @awaited
    async def test_a_grant_whose_answer_has_not_come_is_released(self) -> None:
        async with AsyncClient(self.proxy(once("lock/acquire", Fault.HOLD_ANSWER)).address) as client:
            task = asyncio.create_task(self.hold(client))
            await eventually(lambda: self.shown("holders"))
            task.cancel()
            await asyncio.wait([task])
        self.assertEqual(self.shown("holders"), [])

    @awaited
    async def test_nothing_is_left_however_often_and_whenever_a_task_is_cancelled(self) -> None:
        chance = random.Random(1)
        for _ in range(40):
            held = await self.aio.lock(self.name, ttl=LEASE, wait=LONG).acquire()
            task = asyncio.create_task(self.hold(self.aio))
            await asyncio.sleep(chance.uniform(0, 0.02))
            release = asyncio.create_task(held.release())
            await asyncio.sleep(chance.uniform(0, 0.02))
            while task.cancel():
                await asyncio.sleep(0)
            await release
        await self.aio.close()
        await eventually(lambda: not self.shown("holders") and not self.shown("waiters"))

    def test_the_end_of_a_loop_cuts_no_release_short(self) -> None:
        names = [self.name, f"{self.name}/2"]

        async def hold() -> None:
            async with self.aio.lock(names, ttl=LEASE):
                await asyncio.sleep(LONG)

        async def main() -> None:
            task = asyncio.create_task(hold())
            await eventually(lambda: self.shown("holders"))
            await asyncio.sleep(0.5)
            task.cancel()
            await asyncio.sleep(0)

        asyncio.run(main())
        self.assertEqual([self.shown("holders", name) for name in names], [[], []])

    def test_ctrl_c_releases_a_lock(self) -> None:
        program = self.program(f"""
            import asyncio
            from dsync_client.aio import AsyncClient

            async def main():
                async with AsyncClient(*{NODES!r}).lock(name, ttl={LEASE}):
                    print("held")
                    await asyncio.sleep({LONG})

            asyncio.run(main())
        """)
        program.line()
        program.signal(signal.SIGINT)
        program.code()
        self.assertEqual(self.shown("holders"), [])


class Calls(AsyncCase):
    @awaited
    async def test_the_cache_loads_once_for_all_tasks(self) -> None:
        loads = []

        async def load() -> bytes:
            loads.append(1)
            await asyncio.sleep(0.2)
            return b"v" * 300_000

        values = await asyncio.gather(*(self.aio.cache.get_or_load(self.name, load) for _ in range(10)))
        self.assertEqual((set(values), loads), ({b"v" * 300_000}, [1]))
        self.assertEqual([key async for key in self.aio.cache.keys(prefix=self.name)], [self.name])

    @awaited
    async def test_a_thousand_calls_at_once_share_a_few_connections(self) -> None:
        proxy = self.proxy()
        async with AsyncClient(proxy.address) as client:
            self.assertEqual(await asyncio.gather(*(client.cache.get(self.name) for _ in range(1000))), [None] * 1000)
            self.assertLessEqual(len(proxy.connections), 2 * 64)

    @awaited
    async def test_calls_that_wait_for_their_turn_fail_with_the_others_in_an_outage(self) -> None:
        proxy = self.proxy(always("cache", Fault.HANG))
        calls = (AsyncClient(proxy.address, timeout=0.5).cache.get,) * 1000
        errors = await asyncio.gather(*(get(self.name) for get in calls), return_exceptions=True)
        self.assertEqual({type(one) for one in errors}, {Unavailable})
        self.assertLess(proxy.count("cache"), 500)

    @awaited
    async def test_calls_that_are_cancelled_in_line_leave_their_turns(self) -> None:
        for round in range(15):
            calls = asyncio.gather(*(self.aio.cache.get(self.name) for _ in range(70)))
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(calls, round / 500)
            self.assertIsNone(await self.aio.cache.get(self.name))

    def test_a_client_keeps_its_connection_from_one_loop_to_the_next(self) -> None:
        proxy = self.proxy()
        client = AsyncClient(self.nowhere(), proxy.address.replace("127.0.0.1", "localhost"))
        self.assertEqual([asyncio.run(client.cache.incr(self.name)) for _ in range(3)], [1, 2, 3])
        self.assertEqual((len(proxy.connections), proxy.closed.is_set()), (1, False))


class Answers(unittest.TestCase):
    def read(self, data: bytes) -> tuple[int, bytes, bool]:
        """Byte by byte."""
        left = [data[at : at + 1] for at in reversed(range(len(data)))]

        async def read() -> bytes:
            return left.pop() if left else b""

        answer, stays_open = asyncio.run(_http.Reader(read).answer("GET"))
        return answer.status, answer.body, stays_open

    def test_each_way_in_which_proxies_end_a_body(self) -> None:
        chunked = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2;x=y\r\nab\r\nA\r\n0123456789\r\n0\r\nA: b\r\n\r\n"
        self.assertEqual(self.read(chunked), (200, b"ab0123456789", True))
        self.assertEqual(self.read(b"HTTP/1.0 503 Away\r\n\r\nno server"), (503, b"no server", False))
        self.assertEqual(self.read(b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 304\r\nContent-Length: 9\r\n\r\n"), (304, b"", True))
        self.assertEqual(self.read(b"HTTP/1.1 200 OK\nConnection: close\nContent-Length: 1\n\nx"), (200, b"x", False))

    def test_no_part_of_a_request_can_begin_another_line(self) -> None:
        node = Address(False, "::1", 8001, "")
        sent = _http.request(node, "POST", "/a", "é".encode(), {"X": "y"})
        head = b"POST /a HTTP/1.1\r\nHost: [::1]:8001\r\nAccept-Encoding: identity\r\nContent-Length: 2\r\nX: y\r\n\r\n"
        self.assertEqual(sent, head + "é".encode())
        wrong = [("G T", "/", {}), ("GET", "/\n", {}), ("GET", "/", {"X": "y\rZ: z"}), ("GET", "/", {"X:": ""})]
        for method, target, headers in wrong:
            self.assertRaises(ValueError, _http.request, node, method, target, None, headers)

    def test_what_is_cut_short_or_not_http_is_no_answer(self) -> None:
        head = b"HTTP/1.1 200 OK\r\n"
        for data in (b"", b"-ERR\r\n", head + b"Content-Length: 2\r\n\r\nx", head + b"Transfer-Encoding: chunked\r\n\r\n-1\r\n"):
            self.assertRaises(http.client.HTTPException, self.read, data)
