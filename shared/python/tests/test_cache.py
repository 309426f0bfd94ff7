"""The cache."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Optional

from proxy import Fault, Seen, always
from support import LONG, NODES, Case, aside

from dsync_client import Client, Error, StaleFence, Unavailable, Unmet


class Values(Case):
    def test_values_have_versions(self) -> None:
        cache, key = self.cache, f"user/{self.name}"
        self.assertIsNone(cache.get(key))
        version = cache.set(key, "ada", ttl=60, tags=["users"], if_absent=True)
        self.assertEqual(cache.read(key), (b"ada", version))
        self.assertRaises(Unmet, cache.set, key, "bob", if_version=version - 1)
        self.assertGreater(cache.set(key, "5", if_version=version), version)
        self.assertEqual(cache.incr(key, 2), 7)
        self.assertTrue(cache.delete(key))
        self.assertFalse(cache.delete(key))

    def test_a_value_has_its_options(self) -> None:
        self.assertRaises(Unmet, self.cache.set, self.name, "x", if_present=True)
        self.cache.set(self.name, memoryview(b""))
        self.assertEqual((self.cache.get(self.name, max_stale=1), self.cache.ttl(self.name)), (b"", None))
        self.cache.set(self.name, bytearray(b"x"), if_present=True, ttl=timedelta(hours=1))
        self.assertAlmostEqual(self.cache.ttl(self.name) or 0, 3600, delta=600)

    def test_a_text_is_one_tag(self) -> None:
        self.cache.set(self.name, "ada", tags=self.name)
        self.assertEqual(self.client.ask("POST", "/v1/cache/invalidate", {"tag": self.name}).document["deleted"], 1)

    def test_keys_are_listed_and_invalidated(self) -> None:
        a, b, c = (f"{self.name}/{one}" for one in "abc")
        self.cache.mset({a: "1", b: "2"}, tags=[self.name, "other"])
        self.cache.set(c, "3")
        self.assertEqual(list(self.cache.keys(tag=self.name)), [a, b])
        self.assertEqual(self.cache.invalidate(tag=self.name), 2)
        self.assertRaises(Error, self.cache.invalidate, prefix="")
        self.assertEqual(self.cache.invalidate(prefix=self.name), 1)

    def test_batches_are_divided_into_requests(self) -> None:
        values = {f"{self.name}/{at:04}": bytes([at % 256]) * (at % 3) for at in range(300)}
        versions = self.cache.mset(values, ttl=600)
        self.assertEqual(list(versions), list(values))
        self.assertEqual(self.cache.mget([*values, self.name]), [*values.values(), None])
        self.assertEqual(list(self.cache.keys(prefix=self.name)), list(values))
        self.assertEqual(self.cache.delete_many([*values, self.name]), 300)
        self.assertEqual((self.cache.mget([]), self.cache.mset({}), self.cache.delete_many([])), ([], {}, 0))

    def test_an_unknown_route_is_no_miss(self) -> None:
        wrong = Client(NODES[0] + "/v1")
        self.assertRaisesRegex(Error, "has the path /v1, which is put before", wrong.cache.get, self.name)
        self.assertRaises(Error, wrong.holders, self.name)


class Failures(Case):
    def test_a_change_fails_over_from_a_node_that_hangs(self) -> None:
        hanging = self.proxy(always("", Fault.HANG))
        self.assertEqual(Client(hanging.address, *NODES).cache.incr(self.name), 1)

    def test_every_kind_of_change_is_retried_and_gets_its_first_result(self) -> None:
        proxy = self.proxy()
        proxy.rule = lambda seen: Fault.LOSE_ANSWER if seen.key and proxy.seen.count(seen) == 1 else None
        cache, key = Client(proxy.address).cache, self.name
        self.assertEqual(cache.set(key, "1", if_absent=True), (self.cache.read(key) or (b"", 0))[1])
        self.assertEqual(cache.incr(key), 2)
        self.assertTrue(cache.expire(key, 60) and cache.touch(key) and cache.persist(key) and cache.delete(key))
        self.assertEqual(cache.delete_many(cache.mset({key: "x", f"{key}/other": "x"})), 2)
        self.assertEqual(cache.get_or_load(key, lambda: "loaded"), b"loaded")
        self.assertGreater(proxy.count("ticket="), 1)

    def test_a_retry_does_not_replace_a_newer_value(self) -> None:
        proxy = self.proxy()

        def overwrite_before_retry(seen: Seen) -> Optional[Fault]:
            if proxy.seen.count(seen) == 1:
                return Fault.LOSE_ANSWER
            self.cache.set(self.name, "new")
            return None

        proxy.rule = overwrite_before_retry
        Client(proxy.address).cache.set(self.name, "old")
        self.assertEqual(self.cache.get(self.name), b"new")

    def test_a_change_is_retried_only_while_the_nodes_remember_it(self) -> None:
        proxy = self.proxy(always("incr", Fault.LOSE_ANSWER))
        with self.assertRaises(Unavailable) as failed:
            aside(lambda: Client(proxy.address, timeout=3600).cache.incr(self.name)).result(LONG)
        self.assertEqual(failed.exception.outcome, "unknown")
        self.assertGreater(proxy.count("incr"), 1)
        self.assertEqual(self.cache.incr(self.name, idempotency_key=failed.exception.idempotency_key), 1)

    def test_a_batch_says_what_became_of_each_key(self) -> None:
        proxy = self.proxy()
        proxy.rule = lambda seen: Fault.LOSE_ANSWER if proxy.count("mset") >= 2 else None
        with self.assertRaises(Unavailable) as failed:
            Client(proxy.address).cache.mset({f"{self.name}/{at}": "x" for at in range(513)})
        self.assertEqual([item["result"] for item in failed.exception.items], ["set"] * 256 + ["unknown"] * 256 + ["not-tried"])
        self.assertEqual((failed.exception.outcome, failed.exception.undone), ("unknown", list(range(256, 513))))


class Loads(Case):
    def test_one_thread_loads_for_all(self) -> None:
        key, runs = f"{self.name}/{'x' * 900}", []

        def load() -> str:
            runs.append(1)
            time.sleep(0.3)
            return "loaded"

        with ThreadPoolExecutor(8) as pool:
            values = list(pool.map(lambda _: self.cache.get_or_load(key, load, ttl=60, tags="t"), range(8)))
        self.assertEqual((values, runs), ([b"loaded"] * 8, [1]))
        self.assertIsNotNone(self.cache.ttl(key))

    def test_a_change_in_between_wins_and_a_failure_frees_the_key(self) -> None:
        def load() -> str:
            self.cache.delete(self.name)
            return "old"

        self.assertEqual(self.cache.get_or_load(self.name, load), b"old")
        self.assertIsNone(self.cache.get(self.name))
        self.assertRaises(ValueError, self.cache.get_or_load, self.name, self.fail, ttl=0)
        self.assertRaises(ZeroDivisionError, self.cache.get_or_load, self.name, lambda: str(1 // 0))
        self.assertRaises(StopIteration, self.cache.get_or_load, self.name, iter(()).__next__)
        self.assertEqual(self.cache.get_or_load(self.name, lambda: "new", wait=0), b"new")

    def test_an_expired_value_serves_while_another_loads(self) -> None:
        def inner() -> bytes:
            self.assertRaises(Error, self.cache.get_or_load, self.name, str, wait=0)
            return b"after " + self.cache.get_or_load(self.name, str, stale_while_loading=60, wait=0)

        self.cache.get_or_load(self.name, lambda: "first", ttl=0.05, stale_while_loading=60)
        time.sleep(0.2)
        self.assertEqual(self.cache.get_or_load(self.name, inner), b"after first")


class Options(Case):
    def test_times_to_live(self) -> None:
        cache, key = self.cache, self.name
        self.assertFalse(cache.expire(key, 60) or cache.persist(key) or cache.touch(key))
        cache.incr(key, ttl=3600)
        cache.set(key, "x", keep_ttl=True)
        self.assertTrue(cache.touch(key))
        self.assertGreater(cache.ttl(key) or 0, 60)
        self.assertTrue(cache.expire(key, 60))
        self.assertLessEqual(cache.ttl(key) or 99, 60)
        self.assertTrue(cache.persist(key))
        self.assertIsNone(cache.ttl(key))

    def test_a_smaller_token_is_refused(self) -> None:
        self.cache.set(self.name, "1", fence=5)
        self.assertEqual(self.cache.incr(self.name, fence=5), 2)
        self.assertRaises(StaleFence, self.cache.set, self.name, "x", fence=4)
        self.assertRaises(StaleFence, self.cache.incr, self.name, fence=4)
        self.assertRaises(StaleFence, self.cache.delete, self.name, fence=4)
        self.assertRaises(StaleFence, self.cache.delete_many, [self.name], fence=4)
