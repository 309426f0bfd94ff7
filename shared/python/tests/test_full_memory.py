"""A push from a running job waits for room when the memory of the nodes is full."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from unittest import mock

from own_node import start_node
from proxy import Proxy
from support import LEASE, LONG, Case, aside

from dsync_client import Client, Error, Job, NewJob, QueueFull, _room
from dsync_client.aio import AsyncClient, AsyncJob

PAYLOAD = "x" * 100_000


class FullMemory(Case):
    """The queue `mails` is too full even for follow-ups. The job in the queue `parents` pushes to it through a proxy."""

    def setUp(self) -> None:
        super().setUp()
        # Failed waits are remembered per process.
        cooldown = mock.patch.object(_room.Cooldown, "until", 0.0)
        cooldown.start()
        self.addCleanup(cooldown.stop)
        node = start_node(self, "queue", MAX_MEMORY_BYTES="20MiB")
        self.direct, self.traffic = Client(node), Proxy(node, None)
        self.producer = Client(self.traffic.address, timeout=LONG)
        for close in (self.direct.close, self.producer.close, self.traffic.stop):
            self.addCleanup(close)
        self.parents, self.mails = self.direct.queue("parents"), self.direct.queue("mails")
        self.parents.push_many([NewJob("x", id="unlimited"), NewJob("x", id="limited", time_limit=4)])
        for size in (len(PAYLOAD), len(PAYLOAD) // 10):
            with self.assertRaisesRegex(Error, "memory"):
                while True:
                    self.direct.ask("POST", "/v1/queue/push/mails", body=bytes(size), headers={"Dsync-Follow-Up": "true"})

    def assert_waits_for_room(self, run_parent: Callable[[], object], follow_ups: int) -> None:
        running = aside(run_parent)
        self.until(lambda: running.done() or self.traffic.count("/push") > follow_ups + 2)
        while backlog := [job for job in self.mails.pop(10, lease=LEASE) if job.id[:4] != "new-"]:
            self.mails.ack(backlog)
        running.result(LONG)
        self.assertTrue(all(self.mails.job(f"new-{number}") for number in range(follow_ups)))

    def attempts_of_refused_push(self, client: Client) -> int:
        before = self.traffic.count("/push")
        with self.assertRaisesRegex(Error, "memory") as refused:
            client.queue("mails").push(PAYLOAD, id="refused")
        error = refused.exception
        self.assertEqual((error.code, error.outcome, error.job_id), ("limit_reached", "none", "refused"))
        return self.traffic.count("/push") - before

    def take(self, id: str = "unlimited", lease: float = LEASE) -> Job:
        return next(job for job in self.parents.pop(2, lease=lease) if job.id == id)

    def test_a_batch_waits(self) -> None:
        def run_parent() -> None:
            with self.take():
                self.producer.queue("mails").push_many(NewJob(PAYLOAD, id=f"new-{number}") for number in range(3))

        self.assert_waits_for_room(run_parent, 3)

    def test_concurrent_pushes_of_a_coroutine_wait(self) -> None:
        async def run_parent() -> None:
            async with AsyncClient(self.traffic.address, timeout=LONG) as client:
                job: AsyncJob = (await client.queue("parents").pop(lease=LEASE))[0]
                async with job:
                    await asyncio.gather(*(client.queue("mails").push(PAYLOAD, id=f"new-{number}") for number in range(3)))

        self.assert_waits_for_room(lambda: asyncio.run(run_parent()), 3)

    def test_the_wait_ends_with_the_timeout_and_is_not_repeated_at_once(self) -> None:
        impatient = self.producer.with_timeout(3)
        with self.take(lease=2) as job:
            self.assertGreater(self.attempts_of_refused_push(impatient), 1)
            job.check()
            self.assertEqual(self.attempts_of_refused_push(impatient), 1)

    def test_the_wait_ends_before_the_time_limit(self) -> None:
        with self.take("limited") as job:
            self.assertGreater(self.attempts_of_refused_push(self.producer), 1)
            self.assertFalse(job.timed_out)

    def test_the_wait_ends_when_the_job_is_cancelled(self) -> None:
        with contextlib.suppress(Error), self.take(lease=2) as job:
            self.parents.cancel(job.id)
            begun = time.monotonic()
            self.attempts_of_refused_push(self.producer)
        self.assertLess(time.monotonic() - begun, LONG / 2)

    def test_a_push_does_not_wait_outside_a_job_or_if_it_would_block_an_event_loop(self) -> None:
        async def block_the_loop() -> int:
            return self.attempts_of_refused_push(self.producer)

        self.assertEqual(self.attempts_of_refused_push(self.producer), 1)
        with self.take():
            self.assertEqual(asyncio.run(block_the_loop()), 1)


class FullQueue(Case):
    def test_a_job_learns_at_once_that_a_queue_is_at_its_capacity(self) -> None:
        self.queue.push("x")
        self.queue.limit(max_jobs=1)
        proxy = self.proxy()
        with Client(proxy.address) as producer, self.queue.pop()[0]:
            self.assertRaises(QueueFull, producer.queue(self.name).push, "x")
        self.assertEqual(proxy.count("/push"), 1)
