"""`Client.locked`, and the cluster for the tests of applications."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Iterator

from support import Case, aside

from dsync_client import Client, NotAcquired, Unavailable
from dsync_client.testing import dev_cluster


class Locked(Case):
    def test_each_call_holds_the_lock_that_its_arguments_name(self) -> None:
        @self.client.locked(self.name + "/{account}/{part}", wait=0, note="moving")
        def move(account: int, part: str = "all") -> list[str]:
            return [str(holder.note) for holder in self.client.holders(f"{self.name}/{account}/{part}")]

        self.assertEqual((move(1), move(part="x", account=2), move.__name__), (["moving"], ["moving"], "move"))
        with self.client.lock(f"{self.name}/1/all", wait=0):
            self.assertRaises(NotAcquired, move, 1)

    def test_a_future_that_it_returns_is_a_part_of_the_call(self) -> None:
        def holders() -> int:
            time.sleep(0.2)
            return len(self.client.holders(self.name))

        self.assertEqual(self.client.locked(self.name)(lambda: aside(holders))().result(), 1)

    def test_coroutines_take_turns(self) -> None:
        steps = []

        @self.client.locked(lambda number: [self.name, f"{self.name}/{number}"])
        async def step(number: int) -> None:
            steps.append(number)
            await asyncio.sleep(0.05)
            steps.append(number)

        async def together() -> None:
            await asyncio.gather(*map(step, range(3)))

        asyncio.run(together())
        self.assertEqual((steps[::2], len(steps)), (steps[1::2], 6))

    def test_what_would_run_without_the_lock_is_refused(self) -> None:
        def generate() -> Iterator[int]:
            yield 1

        self.assertRaisesRegex(TypeError, "generator", self.client.locked(self.name), generate)
        self.assertRaisesRegex(ValueError, "{acount}", self.client.locked("{acount}"), lambda account: None)
        self.assertRaisesRegex(TypeError, "coroutine", self.client.locked(self.name)(lambda: asyncio.sleep(0)))


class DevClusters(Case):
    def test_two_run_side_by_side_and_end_with_their_blocks(self) -> None:
        with dev_cluster() as one, dev_cluster() as other, one.client() as client, other.client() as second:
            client.cache.set("key", "value")
            self.assertEqual((client.cache.get("key"), second.cache.get("key")), (b"value", None))
            self.assertEqual(len(set(one.nodes + other.nodes)), 18)
        self.assertRaises(Unavailable, Client(one.nodes).holders, "any")
        with self.assertRaisesRegex(FileNotFoundError, "DSYNC_DSD"), dev_cluster("/no/such/dsd"):
            pass

    def test_it_does_not_outlive_tests_that_are_killed(self) -> None:
        tests = self.program("""
            from dsync_client.testing import dev_cluster
            with dev_cluster() as cluster:
                print(cluster.lock[0])
                input()
        """)
        client = Client(tests.line(), timeout=1)
        self.assertEqual(client.holders("any"), [])
        tests.signal(signal.SIGKILL)

        def is_gone() -> bool:
            try:
                return bool(client.holders("any"))
            except Unavailable:
                return True

        self.until(is_gone)
