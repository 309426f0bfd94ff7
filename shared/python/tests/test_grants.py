"""A grant belongs to one acquisition in one process, and its holder learns of a loss."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import signal
import warnings

from support import LEASE, LONG, Case, aside

import dsync_client as dsync
from dsync_client import LockLost, NotAcquired


class Threads(Case):
    def pool(self) -> concurrent.futures.ThreadPoolExecutor:
        """One thread."""
        pool = concurrent.futures.ThreadPoolExecutor(1)
        self.addCleanup(pool.shutdown, wait=False)
        return pool

    def test_a_thread_that_has_lost_a_shared_lock_object_leaves_the_next_alone(self) -> None:
        lock, other = self.client.lock(self.name, ttl=LEASE), self.pool()
        with self.assertRaises(LockLost), lock:
            mine = lock.token
            self.take_away(mine)
            theirs = other.submit(lambda: lock.__enter__().token).result(LONG)
            self.assertEqual(lock.token, mine)
            self.assertRaises(LockLost, lock.check)
        self.assertRaises(LockLost, lock.release)
        self.assertEqual([int(holder["token"]) for holder in self.shown("holders")], [theirs])
        other.submit(lock.__exit__, None, None, None).result(LONG)
        self.assertEqual(self.shown("holders"), [])

    def test_another_thread_can_release(self) -> None:
        lock, other = self.client.lock(self.name, ttl=LEASE, wait=0), self.pool()
        for _ in range(2):
            token = other.submit(lambda: lock.acquire().token).result(LONG)
            self.assertEqual(lock.token, token)
            lock.check()
            lock.release()
        lock.acquire()
        aside(lock.release).result(LONG)
        self.assertEqual(self.shown("holders"), [])

    def test_a_late_release_does_not_free_the_next_grant(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE)
        first = lock.acquire()
        self.take_away(first.token)
        second = lock.acquire()
        self.assertRaises(LockLost, first.release)
        self.assertEqual([int(holder["token"]) for holder in self.shown("holders")], [second.token])
        second.release()

    def test_what_a_thread_of_a_pool_has_taken_for_others_is_not_its_own(self) -> None:
        pool, block = self.pool(), self.client.lock(self.name + "block")
        bare = pool.submit(self.client.lock(self.name).acquire).result(LONG)
        # As a web framework runs a dependency that yields within a block.
        pool.submit(contextvars.copy_context().run, block.__enter__).result(LONG)
        for name, release in ((self.name, bare.release), (block.name, lambda: block.__exit__(None, None, None))):
            waiter = pool.submit(contextvars.copy_context().run, self.client.lock(name).__enter__)
            self.until(lambda: self.shown("waiters", name) or waiter.done())  # noqa: B023
            self.assertFalse(waiter.done())
            release()
            waiter.result(LONG).release()

    def test_a_block_may_begin_with_acquire_and_end_after_release(self) -> None:
        with self.client.lock(self.name, wait=1).acquire() as lock:
            lock.check()
        with self.client.lock(self.name, wait=0) as lock:
            lock.release()
            self.assertEqual(self.shown("holders"), [])

    def test_a_block_that_is_dropped_is_released(self) -> None:
        with self.assertLogs("dsync_client", "WARNING"):
            lost = self.client.lock(self.name, ttl=LEASE).__enter__().lost
            self.until(lambda: not self.shown("holders"))
        self.assertTrue(lost.is_set())


class EventLoops(Case):
    def test_a_cancelled_task_leaves_no_lock(self) -> None:
        async def visit() -> None:
            first = self.client.lock(self.name, wait=0).acquire()
            view = asyncio.ensure_future(asyncio.to_thread(self.client.lock(self.name, ttl=LEASE).acquire))
            while not self.shown("waiters"):
                await asyncio.sleep(0.05)
            view.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await view
            first.release()

        asyncio.run(visit())
        self.until(lambda: not self.shown("holders"))

    def test_a_wait_in_a_task_warns_and_does_not_block_the_task_that_holds(self) -> None:
        async def view() -> None:
            with self.client.lock(self.name, wait=5):
                await asyncio.sleep(0.1)

        async def serve() -> list[object]:
            return list(await asyncio.gather(view(), view(), return_exceptions=True))

        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            first, second = asyncio.run(serve())
        self.assertEqual([one.filename for one in said if "blocks the event loop" in str(one.message)], [__file__])
        self.assertIsNone(first)
        self.assertIsInstance(second, dsync.Deadlock)


class Forks(Case):
    def test_a_child_neither_releases_nor_loses_the_lock_of_its_parent(self) -> None:
        program = self.program("""
            with client.lock(name, ttl=6) as lock:
                if os.fork() == 0:
                    time.sleep(6.1)
                    lock.check()
                    try:
                        lock.release()
                    except Error as error:
                        with client.lock(name + "child"):
                            owner = client.holders(name + "child")[0].owner
                            print(error.code, lock.lost.is_set(), owner.endswith(f":{os.getpid()}"))
                    sys.exit(0)
                print(os.wait()[1])
                input()
        """)
        self.assertEqual([program.line(), program.line()], ["other_process False True", "0"])
        self.assertRaises(NotAcquired, self.client.lock(self.name, wait=0).acquire)
        program.go_on()
        self.assertEqual(program.code(), 0)

    def test_a_child_learns_of_a_loss(self) -> None:
        self.queue.push("x")
        program = self.program(f"""
            lock, (job,) = client.lock(name, ttl={LEASE}).acquire(), queue.pop(lease={LEASE})
            if os.fork() == 0:
                print(lock.token, job.receipt, lock.lost.is_set(), job.lost.is_set())
                print(lock.lost.wait({LONG / 3}), job.lost.wait({LONG / 3}))
                sys.exit(0)
            os.wait()
        """)
        token, receipt, *lost = program.line().split()
        self.take_away(int(token))
        self.client.ask("POST", f"/v1/queue/release/{self.name}", {"receipt": receipt})
        self.queue.pop(wait=LONG)
        self.assertEqual((lost, program.line()), (["False", "False"], "True True"))


class Losses(Case):
    def test_a_lock_that_is_taken_away_is_told_long_before_its_renewal(self) -> None:
        with self.assertRaises(LockLost), self.client.lock(self.name, ttl=LEASE) as lock:
            self.take_away(lock.token)
            self.assertTrue(lock.lost.wait(LONG))
            self.assertRaises(LockLost, lock.check)

    def test_a_check_after_the_next_grant_fails(self) -> None:
        lock = self.client.lock(self.name, ttl=LEASE).acquire()
        self.take_away(lock.token)
        aside(self.client.lock(self.name).acquire).result(LONG).release()
        self.assertRaises(LockLost, lock.check)

    def test_after_a_pause_the_clock_tells_of_the_loss(self) -> None:
        program = self.program("""
            import ctypes
            lock = client.lock(name, ttl=4).acquire()
            queue.push("x")
            job = queue.pop(lease=4)[0].__enter__()
            # No other thread runs before these have answered.
            sys.setswitchinterval(60)
            ctypes.PyDLL(None).sleep(4)
            print(lock.lost.is_set(), job.lost.is_set())
            try:
                job.check()
            except JobLost:
                print("told")
        """)
        self.assertEqual([program.line(), program.line()], ["True True", "told"])

    def test_term_releases_a_lock_by_the_recipe(self) -> None:
        program = self.program(f"""
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
            with client.lock(name, ttl={LEASE}):
                print("held")
                time.sleep({LEASE})
        """)
        program.line()
        program.signal(signal.SIGTERM)
        self.assertEqual((program.code(), self.shown("holders")), (143, []))


class Wounds(Case):
    def test_a_holder_learns_of_a_wound_before_the_older_request_has_the_lock(self) -> None:
        older = {"id": self.name, "ttl": "1m", "policy": "wound-wait", "wait": "20s"}
        self.client.ask("POST", f"/v1/lock/acquire/{self.name}-age", older)
        with self.assertRaises(LockLost), self.client.lock(self.name, ttl=600, policy="wound-wait") as lock:
            lost = lock.lost
            self.client.ask("POST", f"/v1/lock/acquire/{self.name}", older, wait=20)
            self.assertTrue(lost.is_set())

    def test_a_request_logs_the_holder_that_it_preempts(self) -> None:
        # Nested locks have the age of the outermost one.
        with self.client.lock(f"{self.name}-age"), self.assertLogs("dsync_client", "WARNING") as logs:
            self.client.ask("POST", f"/v1/lock/acquire/{self.name}", {"owner": "ann", "ttl": "1m", "policy": "wound-wait"})
            with self.client.lock(self.name, policy="wound-wait", wait=20):
                pass
        self.assertIn(f"wound-wait takes {self.name} from ann", logs.output[0])
