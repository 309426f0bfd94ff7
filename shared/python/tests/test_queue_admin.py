"""Pausing a queue, its dead letters, and schedules that do not overlap."""

from __future__ import annotations

from collections.abc import Iterable

from proxy import Seen
from support import LEASE, AsyncCase, awaited

from dsync_client import Client, Error, NewJob


class QueueAdmin(AsyncCase):
    def add_dead(self, ids: Iterable[str], kind: str = "mail", error: str = "no such user") -> None:
        self.queue.push_many(NewJob("x", id=id, headers={"kind": kind}) for id in ids)
        while jobs := self.queue.pop(1000, lease=LEASE):
            self.queue.reject(jobs, error)

    def test_a_paused_queue_delivers_nothing_until_resumed(self) -> None:
        self.queue.pause("audit")
        self.queue.push("x")
        self.assertEqual((self.queue.pop(), self.queue.stats()["paused"]), ([], "audit"))
        self.queue.resume()
        self.assertEqual(len(self.queue.pop()), 1)

    def test_dead_letters_are_selected_by_id(self) -> None:
        dead = self.queue.dead_letters
        self.assertRaisesRegex(Error, "no queue", dead.purge, "one")
        self.add_dead(["one", "two", "three"])
        self.assertEqual([dead.redrive("one"), dead.redrive("one"), dead.purge(["two", "other"]), dead.purge([])], [1, 0, 1, 0])
        [left] = dead.list()
        self.assertEqual((left.id, left.payload, left.kind, left.error_summary), ("three", b"x", "mail", "no such user"))
        self.assertEqual(self.counts()["ready"], 1)

    def test_an_unclear_selection_removes_nothing(self) -> None:
        self.add_dead("a")
        dead = self.queue.dead_letters
        for selection in ({}, {"ids": "a", "all": True}, {"ids": [], "kind": "mail"}, {"error": "user", "all": True}):
            self.assertRaisesRegex(ValueError, "exactly one", dead.purge, **selection)
        self.assertRaises(Error, dead.purge, error="")
        self.assertRaises(Error, dead.redrive, error="")
        self.assertRaises(ValueError, dead.list, max=0)
        self.assertEqual(len(dead.list()), 1)

    def test_list_and_purge_span_several_requests(self) -> None:
        self.add_dead(map(str, range(1010)))
        dead = self.queue.dead_letters
        self.assertEqual(len({one.id for one in dead.list(max=250)}), 250)
        self.assertEqual((dead.purge(all=True), dead.list()), (1010, []))

    def test_filters_span_several_requests(self) -> None:
        self.add_dead("a", "bill", "card declined")
        self.add_dead(map(str, range(1010)))
        self.add_dead("b", "bill", "card declined")
        self.add_dead("c", "bill", "timeout")
        dead = self.queue.dead_letters
        self.assertEqual([one.id for one in dead.list(kind="bill")], ["a", "b", "c"])
        self.assertEqual(len({one.id for one in dead.list(error="user", max=250)}), 250)
        self.assertEqual((dead.redrive(kind="bill", error="declined"), dead.purge(error="user")), (2, 1010))
        self.assertEqual([one.id for one in dead.list()], ["c"])

    def test_a_filtered_redrive_moves_a_job_once_even_if_it_fails_again(self) -> None:
        def fail_again(_: Seen) -> None:
            if jobs := self.queue.pop(10, lease=LEASE):
                self.queue.reject(jobs, "no such user")

        self.add_dead(map(str, range(1010)))
        dead = Client(self.proxy(fail_again).address).queue(self.name).dead_letters
        self.assertEqual(dead.redrive(error="user"), 1010)

    @awaited
    async def test_the_asyncio_queue_has_the_same_calls(self) -> None:
        self.add_dead("ab")
        queue = self.aio.queue(self.name)
        await queue.pause()
        self.assertEqual(len(await queue.dead_letters.list()), 2)
        self.assertEqual((await queue.dead_letters.purge("a"), await queue.dead_letters.redrive(all=True)), (1, 1))
        self.assertEqual((await queue.pop(), (await queue.stats())["ready"]), ([], 1))
        await queue.resume()
        self.assertEqual([job.id for job in await queue.pop()], ["b"])

    def test_a_schedule_stores_no_overlap(self) -> None:
        self.queue.cron.add("a", "x", every=3600)
        self.queue.cron.add("b", "x", every=3600, no_overlap=True)
        self.assertEqual([one.no_overlap for one in self.queue.cron.list()], [False, True])
