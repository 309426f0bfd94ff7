"""Threads share one `Lock`, and each call means the right grant."""

from __future__ import annotations

import concurrent.futures
import contextlib
import contextvars
import gc
from collections.abc import Iterator

from support import LEASE, LONG, Case, aside

from dsync_client import Error, Lock, LockLost, NotAcquired


class Sharing(Case):
    def tokens(self) -> list[int]:
        return sorted(holder.token for holder in self.client.holders(self.name))


class Attempts(Sharing):
    def test_a_thread_that_was_refused_has_nothing_to_release(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE, wait=0)
        held = aside(lock.acquire).result(LONG)
        self.assertRaises(NotAcquired, lock.acquire)
        self.assertRaises(LockLost, lock.check)
        self.assertRaises(LockLost, lock.release)
        self.assertEqual(self.tokens(), [held.token])
        aside(lock.release).result(LONG)
        self.assertEqual(self.tokens(), [])

    def test_a_thread_that_has_released_does_not_get_the_next_grant(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE)
        lock.acquire()
        lock.release()
        held = aside(lock.acquire).result(LONG)
        self.assertRaises(LockLost, lock.check)
        self.assertRaises(LockLost, lock.release)
        self.assertEqual(self.tokens(), [held.token])

    def test_threads_of_a_pool_acquire_and_release_in_any_order(self) -> None:
        lock, pools = self.client.lock(self.name, ttl=LEASE, wait=0), concurrent.futures.ThreadPoolExecutor
        with pools(1) as first, pools(1) as second:
            for taker, giver in ((first, first), (second, first), (first, second)):
                taker.submit(lock.acquire).result(LONG)
                giver.submit(lock.release).result(LONG)
                taker.submit(contextvars.copy_context().run, lambda: lock.acquire()).result(LONG)
                giver.submit(contextvars.copy_context().run, lambda: lock.release()).result(LONG)
        self.assertEqual(self.tokens(), [])

    def test_a_guard_whose_result_is_not_kept_stays(self) -> None:
        names = [f"{self.name}/{at}" for at in range(3)]
        self.client.lock(names[0], wait=0).acquire()
        aside(lambda: self.client.lock(names[1], wait=0).acquire().token).result(LONG)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            pool.submit(self.client.lock(names[2], wait=0).acquire)
        gc.collect()
        for name in names:
            self.assertRaises(NotAcquired, self.client.lock(name, wait=0.5).acquire)

    def test_a_leader_acquires_again_after_a_loss_without_a_release(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE)

        def lead() -> int:
            self.take_away(lock.acquire().token)
            return lock.acquire().token

        token = aside(lead).result(LONG)
        self.assertEqual((lock.token, lock.lost.is_set()), (token, False))
        # Another thread may be the one that acquires again.
        self.take_away(token)
        self.assertTrue(lock.lost.wait(LONG))
        token = aside(lock.acquire).result(LONG).token
        self.assertEqual((lock.token, lock.lost.is_set()), (token, False))
        lock.release()
        self.assertEqual(self.tokens(), [])


class Blocks(Sharing):
    def test_what_is_acquired_again_in_a_block_ends_with_it(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE, wait=0)
        for by_result in (False, True):
            with lock as held:
                one = held if by_result else lock
                one.release()
                one.acquire()
                self.assertEqual([self.tokens()] * 2, [[lock.token], [held.token]])
            self.assertEqual(self.tokens(), [])

    def test_a_block_enters_the_grant_that_another_thread_has_acquired(self) -> None:
        held = aside(self.client.lock(self.name, ttl=LEASE, wait=1).acquire).result(LONG)
        token = held.token
        with held:
            self.assertEqual(self.tokens(), [token])
        self.assertEqual(self.tokens(), [])

    def test_a_block_that_ends_in_another_thread_frees_its_own_grant(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE, permits=3)

        def dependency() -> Iterator[Lock]:
            with lock as held:
                yield held

        requests = [dependency() for _ in range(3)]
        tokens = [next(request).token for request in requests]
        aside(lambda: next(requests[1], None)).result(LONG)
        self.assertEqual(self.tokens(), [tokens[0], tokens[2]])
        next(requests[0], None)
        self.assertEqual(self.tokens(), [tokens[2]])

    def test_an_end_that_may_be_of_any_block_is_refused(self) -> None:
        lock, first, second = self.client.lock(self.name, permits=3), contextlib.ExitStack(), contextlib.ExitStack()
        tokens = [stack.enter_context(lock).token for stack in (first, second)]
        with self.assertRaisesRegex(Error, "not known which one ends"):
            aside(second.close).result(LONG)
        self.assertEqual(self.tokens(), tokens)
