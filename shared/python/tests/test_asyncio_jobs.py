"""The client for asyncio: its jobs and its worker."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
from typing import cast

from proxy import Fault, once
from support import LEASE, LONG, NODES, AsyncCase, awaited, eventually

from dsync_client import JobCancelled, JobLost, JobTimedOut, NewJob, QueueFull, Reject, Retry
from dsync_client.aio import AsyncClient, AsyncJob


class Jobs(AsyncCase):
    @awaited
    async def test_pushes_of_tasks_share_requests_and_each_gets_its_own_error(self) -> None:
        proxy = self.proxy()
        queue = AsyncClient(proxy.address).queue(self.name)
        self.assertEqual(len(set(await asyncio.gather(*(queue.push("x") for _ in range(128))))), 128)
        self.assertEqual((proxy.count("queue/push"), self.counts()), (2, {"ready": 128}))
        self.limit(max_jobs=130)
        results = await asyncio.gather(*(queue.push("x") for _ in range(5)), return_exceptions=True)
        self.assertEqual([type(one) for one in results], [str] * 2 + [QueueFull] * 3)

    @awaited
    async def test_a_pop_that_is_cancelled_gives_its_jobs_back(self) -> None:
        self.queue.push("x")
        queue = AsyncClient(self.proxy(once("queue/pop", Fault.HOLD_ANSWER)).address).queue(self.name)
        task = asyncio.create_task(queue.pop(lease=LEASE))
        await eventually(lambda: "leased" in self.counts())
        task.cancel()
        await asyncio.wait([task])
        self.assertEqual(self.counts(), {"ready": 1})

    @awaited
    async def test_a_block_that_swallows_its_cancellation_has_not_done_its_job(self) -> None:
        self.queue.push("x")
        with self.assertRaises(JobLost):
            async with (await self.aio.queue(self.name).pop(lease=LEASE))[0] as job:
                # As after an outage: the lease is over here, but not at the nodes.
                job._lost.set()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(LONG)
        self.assertEqual(self.counts(), {"ready": 1})

    @awaited
    async def test_a_block_is_cancelled_with_its_job_and_at_its_time_limit(self) -> None:
        queue = self.aio.queue(self.name)
        await queue.push_many([NewJob("a", id="a"), NewJob("b", time_limit=1, max_attempts=1)])
        for error in (JobCancelled, JobTimedOut):
            (job,) = await queue.pop(lease=6)
            with self.assertRaises(error):
                async with job:
                    await queue.cancel("a")
                    await asyncio.sleep(LONG)
        self.assertEqual(self.counts(), {"dead": 1, "failed": 1})

    @awaited
    async def test_a_schedule_is_added(self) -> None:
        cron = self.aio.queue(self.name).cron
        await cron.add("hourly", "x", every=3600)
        self.assertEqual([one.name for one in await cron.list()], ["hourly"])


class Workers(AsyncCase):
    @awaited
    async def test_so_many_jobs_run_at_once_and_no_more(self) -> None:
        self.queue.push_many(["x"] * 120)
        running, most, all_there = set(), 0, asyncio.Event()

        async def handle(job: AsyncJob) -> None:
            nonlocal most
            running.add(job)
            most = max(most, len(running))
            if most == 50:
                all_there.set()
            await all_there.wait()
            await asyncio.sleep(0.02)
            running.remove(job)

        await self.aio.queue(self.name).work(handle, concurrency=50, drain=True)
        self.assertEqual((most, self.counts()), (50, {"acked": 120}))

    @awaited
    async def test_a_function_says_what_becomes_of_its_job(self) -> None:
        queue = self.aio.queue(self.name)
        await queue.push_many(["retry", "reject", "push"])

        async def handle(job: AsyncJob) -> object:
            if job.text == "push":
                await asyncio.sleep(0.3)
                return await queue.push("last", id="last", retention=LEASE)
            if job.text != "last":
                raise Retry(delay=LEASE) if job.text == "retry" else Reject("no")
            return {"rows": 2}

        await queue.work(handle, concurrency=5, drain=True, results=True)
        self.assertEqual(self.counts(), {"delayed": 1, "dead": 1, "acked": 2, "failed": 2})
        self.assertEqual(await queue.result("last"), b'{"rows":2}')

    @awaited
    async def test_a_cancelled_worker_gives_its_jobs_back_when_they_have_cleaned_up(self) -> None:
        self.queue.push_many(["x"] * 5)
        begun, found = [], []

        async def handle(job: AsyncJob) -> None:
            try:
                begun.append(job)
                await asyncio.sleep(LONG)
            finally:
                await asyncio.sleep(0.1)
                found.append(getattr(self.queue.job(job.id), "state", None))

        task = asyncio.create_task(self.aio.queue(self.name).work(handle, concurrency=3, lease=LEASE))
        await eventually(lambda: len(begun) == 3)
        task.cancel()
        await asyncio.wait([task])
        self.assertEqual((task.cancelled(), found, self.counts()), (True, ["leased"] * 3, {"ready": 5}))

    @awaited
    async def test_after_a_stop_jobs_have_their_grace(self) -> None:
        self.queue.push_many(["0.1", str(LEASE), "0"])
        stop = asyncio.Event()

        async def handle(job: AsyncJob) -> None:
            stop.set()
            await asyncio.sleep(float(job.text))

        with self.assertRaisesRegex(TypeError, "asyncio.Event"):
            await self.aio.queue(self.name).work(handle, stop=cast(asyncio.Event, threading.Event()))
        await self.aio.queue(self.name).work(handle, concurrency=2, lease=LEASE, stop=stop, grace=2)
        self.assertEqual(self.counts(), {"acked": 1, "ready": 2})

    @awaited
    async def test_a_stop_without_grace_leaves_no_pop_behind_a_proxy(self) -> None:
        proxy, stop = self.proxy(), asyncio.Event()

        async def handle(_: AsyncJob) -> None:
            await asyncio.sleep(LONG)

        task = asyncio.create_task(AsyncClient(proxy.address).queue(self.name).work(handle, lease=LEASE, stop=stop, grace=0))
        await eventually(lambda: proxy.count("queue/pop") > 0)
        stop.set()
        await asyncio.wait([task], timeout=0.5)
        self.queue.push("x")
        await task
        await asyncio.sleep(0.2)
        self.assertEqual(self.counts(), {"ready": 1})

    def test_ctrl_c_costs_no_attempt(self) -> None:
        self.queue.push_many(["x"] * 8)
        program = self.program(f"""
            import asyncio
            from dsync_client.aio import AsyncClient

            async def handle(job):
                print("begun")
                await asyncio.sleep({LONG})

            asyncio.run(AsyncClient(*{NODES!r}).queue(name).work(handle, concurrency=10, lease={LEASE}))
        """)
        for _ in range(8):
            program.line()
        program.signal(signal.SIGINT)
        program.code()
        self.assertEqual(self.counts(), {"ready": 8})
