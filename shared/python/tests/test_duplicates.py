"""Pushes whose id is already in use."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

from support import LEASE, AsyncCase, awaited

import dsync_client as dsync
from dsync_client import NewJob


class Duplicates(AsyncCase):
    def setUp(self) -> None:
        super().setUp()
        self.queue.push("x", id="dead")
        self.queue.reject(self.queue.pop(lease=LEASE))
        self.found: list[dsync.Duplicate] = []

    @awaited
    async def test_a_dead_id_logs_a_warning(self) -> None:
        self.queue.push("x", id="ready")
        with self.assertLogs("dsync_client", "WARNING") as logs:
            self.queue.push("x", id="dead")
            self.queue.push_many([NewJob("x", id="ready"), NewJob("x", id="dead")])
            await self.aio.queue(self.name).push("x", id="dead")
        self.assertEqual(len(logs.output), 3)
        self.assertIn(f"job 'dead' was not added to queue '{self.name}'", logs.output[0])

    def test_push_reports_the_state_and_returns_a_plain_str(self) -> None:
        for id, headers in [("a", None), ("a", None), ("dead", {"kind": "mail"})]:
            returned = self.queue.push("x", id=id, headers=headers, on_duplicate=self.found.append)
            self.assertEqual((returned, type(returned)), (id, str))
        self.queue.push("x", id="dead", if_exists="replace", on_duplicate=self.found.append)
        self.assertEqual(self.found, [dsync.Duplicate("a", "ready"), dsync.Duplicate("dead", "dead")])

    def test_a_batch_that_fails_in_part_still_reports_duplicates(self) -> None:
        self.queue.limit(max_jobs=1)
        with self.assertRaises(dsync.QueueFull):
            self.queue.push_many([NewJob("x", id="dead"), "a", "b"], on_duplicate=self.found.append)
        self.assertEqual(self.found, [dsync.Duplicate("dead", "dead")])

    def test_concurrent_threads_add_each_id_once(self) -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda id: self.queue.push("x", id=id, on_duplicate=self.found.append), "abcdefgh" * 4))
        self.assertCountEqual([one.id for one in self.found], "abcdefgh" * 3)

    @awaited
    async def test_concurrent_tasks_add_each_id_once(self) -> None:
        queue = self.aio.queue(self.name)
        await asyncio.gather(*(queue.push("x", id=id, on_duplicate=self.found.append) for id in "abcba"))
        self.assertCountEqual([one.id for one in self.found], "ab")

    def test_an_unusable_callback_is_rejected_before_the_push(self) -> None:
        for callback in ("ignore", asyncio.sleep):
            self.assertRaisesRegex(TypeError, "on_duplicate", self.queue.push, "x", on_duplicate=callback)
            self.assertRaisesRegex(TypeError, "on_duplicate", self.queue.push_many, ["x"], on_duplicate=callback)
        self.assertNotIn("ready", self.counts())
