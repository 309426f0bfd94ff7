"""Following who holds a lock."""

from __future__ import annotations

import time

from support import LONG, AsyncCase, Case, aside, awaited

import dsync_client as dsync


class Following(Case):
    def test_a_watch_tells_the_note_of_each_leader_through_an_outage(self) -> None:
        proxy = self.proxy()
        changes = dsync.Client(proxy.address, timeout=1).watch(self.name)
        with self.client.lock(self.name, note="at a"):
            first = next(changes)
            self.assertEqual((first.granted, first.note, first.time), (True, "at a", None))
            proxy.down()
            later = aside(lambda: [next(changes) for _ in range(3)])
        with self.client.lock(self.name + "/other"), self.client.lock(self.name, note="at b"):
            time.sleep(7)  # Longer than a poll with its timeout.
        proxy.up()
        seen = later.result(LONG)
        self.assertEqual([(one.granted, one.note) for one in seen], [(False, "at a"), (True, "at b"), (False, "at b")])
        self.assertTrue(all(one.time and one.time.tzinfo for one in seen))


class FollowingInAsyncio(AsyncCase):
    @awaited
    async def test_a_watch_begins_with_the_holder(self) -> None:
        changes = self.aio.watch(self.name)
        async with self.aio.lock(self.name, note="at a"):
            self.assertEqual((await changes.__anext__()).note, "at a")
        self.assertFalse((await changes.__anext__()).granted)
