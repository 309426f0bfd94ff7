"""What a lock can be asked for."""

from __future__ import annotations

import math
import os
import socket
import threading
from datetime import timedelta

from support import LEASE, LONG, NODES, Case, aside

import dsync_client as dsync
from dsync_client import Client, LockLost, NotAcquired


class Basics(Case):
    def test_a_lock_is_held_within_its_block(self) -> None:
        with self.client.lock(self.name, owner="ann") as lock:
            self.assertGreater(lock.token, 0)
            with self.assertRaises(NotAcquired) as refused:
                self.client.lock(self.name, wait=0).acquire()
            self.assertEqual(refused.exception.problem["holders"][0]["owner"], "ann")
            lock.check()
        with self.client.lock(self.name, wait=0) as later:
            self.assertGreater(later.token, lock.token)

    def test_a_lock_outlives_its_lease_while_it_is_renewed(self) -> None:
        with self.client.lock(self.name, ttl=6) as lock:
            with self.assertRaises(NotAcquired):
                aside(self.client.lock(self.name, wait=7.5).acquire).result(LONG)
            lock.check()

    def test_a_lock_is_held_though_it_was_waited_for_longer_than_its_lease(self) -> None:
        first = self.client.lock(self.name).acquire()
        threading.Timer(5.5, first.release).start()
        with self.client.lock(self.name, ttl=5) as lock:
            self.assertFalse(lock.lost.is_set())
            lock.check()

    def test_whoever_holds_nothing_is_told(self) -> None:
        lock = self.client.lock(self.name)
        self.assertRaises(LockLost, lock.check)
        lock.acquire().release()
        self.assertRaises(LockLost, lock.check)
        self.assertRaises(LockLost, lock.release)

    def test_times_are_numbers_or_timedeltas_and_a_wait_may_have_no_end(self) -> None:
        for wait in (None, math.inf, timedelta(days=3)):
            with self.client.lock(self.name, ttl=timedelta(minutes=10), wait=wait) as lock:
                self.assertGreater(self.shown("holders")[0]["expires_in_ms"], 500_000)
                self.assertEqual(repr(lock), f"<Lock {self.name!r}: exclusive, token {lock.token}>")
        with self.assertRaisesRegex(TypeError, "ttl is a number of seconds"):
            self.client.lock(self.name, ttl="30s")  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "ttl must be finite"):
            self.client.lock(self.name, ttl=math.inf)

    def test_any_name_is_one_lock(self) -> None:
        for name in (f"{self.name}/../a b+%2F?#ü", f"{self.name}//", ".."):
            with self.client.lock(name) as lock:
                self.assertEqual([holder.token for holder in self.client.holders(name)], [lock.token])
                listed = self.client.ask("GET", "/v1/lock/list", {"prefix": name}).document["items"]
                self.assertEqual([one["name"] for one in listed], [name])


class Modes(Case):
    def test_shared_holders_exclude_only_an_exclusive_one(self) -> None:
        with self.client.lock(self.name, shared=True), self.client.lock(self.name, shared=True):
            self.assertEqual([holder.mode for holder in self.client.holders(self.name)], ["shared"] * 2)
            self.assertRaises(NotAcquired, self.client.lock(self.name, wait=0).acquire)

    def test_permits_are_counted(self) -> None:
        with self.client.lock(self.name, permits=(2, 3)), self.client.lock(self.name, permits=3):
            self.assertRaises(NotAcquired, self.client.lock(self.name, permits=3, wait=0).acquire)

    def test_several_names_are_taken_together(self) -> None:
        names = [f"{self.name}/b", f"{self.name}/a"]
        with self.client.lock(names[1]):
            self.assertRaises(NotAcquired, self.client.lock(names, wait=0).acquire)
            self.assertEqual(self.client.holders(names[0]), [])
            waiter = aside(self.client.lock(names, ttl=LEASE).acquire)
            self.until(lambda: self.shown("waiters", names[1]))
        both = waiter.result(LONG)
        self.assertEqual(both.tokens, {name: self.client.holders(name)[0].token for name in names})
        both.release()
        self.assertEqual([self.client.holders(name) for name in names], [[], []])

    def test_the_loss_of_one_name_is_the_loss_of_all(self) -> None:
        names = [f"{self.name}/a", f"{self.name}/b"]
        with self.assertRaises(LockLost), self.client.lock(names, ttl=LEASE) as lock:
            self.take_away(lock.tokens[names[1]], names[1])
            self.assertTrue(lock.lost.wait(LONG))
        self.assertEqual(self.client.holders(names[0]), [])

    def test_a_lock_is_converted_both_ways(self) -> None:
        other = self.client.lock(self.name, shared=True).acquire()
        with self.client.lock(self.name, shared=True, ttl=6) as lock:
            first = lock.token
            self.assertRaises(NotAcquired, lock.convert, "exclusive", wait=0)
            # Later than one request waits.
            threading.Timer(3.5, other.release).start()
            lock.convert("exclusive")
            self.assertGreater(lock.token, first)
            self.assertEqual([(one.mode, one.token) for one in self.client.holders(self.name)], [("exclusive", lock.token)])
            lock.convert("shared")
            self.client.lock(self.name, shared=True, wait=0).acquire().release()


class Holders(Case):
    def test_the_owner_names_host_and_process(self) -> None:
        with self.client.lock(self.name):
            self.assertRegex(self.shown("holders")[0]["owner"], f".@{socket.gethostname()}:{os.getpid()}$")
        with Client(*NODES, owner="billing").lock(self.name):
            self.assertEqual(self.shown("holders")[0]["owner"], "billing")

    def test_whoever_is_refused_or_looks_learns_note_and_age(self) -> None:
        self.assertEqual(self.client.holders(self.name), [])
        with self.client.lock(self.name, owner="ann", note="10.0.0.7:80") as lock:
            seen = self.client.holders(self.name)
            for wait in (0, 0.3):
                with self.assertRaisesRegex(NotAcquired, f"{self.name}.*ann") as refused:
                    aside(self.client.lock(self.name, wait=wait).acquire).result(LONG)
                seen += refused.exception.holders
        self.assertEqual([(one.owner, one.token, one.note) for one in seen], [("ann", lock.token, "10.0.0.7:80")] * 3)
        self.assertGreater(seen[2].age or 0, seen[0].age or 0)

    def test_a_holder_learns_of_its_max_hold_before_the_next_grant(self) -> None:
        proxy = self.proxy()
        with self.assertRaisesRegex(LockLost, "max_hold"), Client(proxy.address).lock(self.name, ttl=LEASE, max_hold=4) as lock:
            proxy.down()
            following = aside(self.client.lock(self.name).acquire).result(LONG)
            self.assertTrue(lock.lost.is_set())
            following.release()


class Deadlocks(Case):
    def test_of_two_blocks_that_wait_for_each_other_one_is_refused(self) -> None:
        both_hold = threading.Barrier(2)

        def transfer(first: str, second: str) -> str:
            try:
                with self.client.lock(self.name + first):
                    both_hold.wait(LONG)
                    with self.client.lock(self.name + second, wait=LEASE):
                        return "done"
            except dsync.Deadlock:
                return "refused"

        ends = [aside(lambda: transfer("a", "b")), aside(lambda: transfer("b", "a"))]
        self.assertEqual(sorted(end.result(LONG) for end in ends), ["done", "refused"])

    def test_a_nested_block_takes_a_further_permit_only_if_one_is_free(self) -> None:
        def nest() -> None:
            with self.client.lock(self.name, permits=2), self.client.lock(self.name, permits=2):
                self.assertEqual(len(self.shown("holders")), 2)
                self.assertRaises(dsync.Deadlock, self.client.lock(self.name, permits=2).acquire)

        aside(nest).result(LONG)

    def test_a_bare_acquire_within_a_block_can_close_a_cycle(self) -> None:
        def wait_in_block() -> None:
            with self.client.lock(self.name + "b", owner="bob"):
                self.client.lock(self.name + "a").acquire().release()

        with self.client.lock(self.name + "a", owner="ann"):
            other = aside(wait_in_block)
            self.until(lambda: self.shown("waiters", self.name + "a"))
            self.assertRaises(dsync.Deadlock, self.client.lock(self.name + "b", wait=LONG).acquire)
        other.result(LONG)

    def test_a_thread_does_not_wait_for_itself_and_does_not_re_enter(self) -> None:
        def nest() -> None:
            with self.client.lock(self.name), self.client.lock(self.name + "inner"):
                with self.assertRaises(dsync.Deadlock), Client(*NODES).lock([self.name + "more", self.name]):
                    pass
                with self.assertRaises(NotAcquired) as refused, self.client.lock(self.name, wait=0):
                    pass
                self.assertEqual([holder["count"] for holder in self.shown("holders")], [1])
                self.assertEqual(refused.exception.code, "would_block")

        aside(nest).result(LONG)
