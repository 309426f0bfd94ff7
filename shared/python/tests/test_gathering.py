"""Fewer requests: pushes of many threads in one, acks with the next pop, and jobs that are fetched ahead."""

from __future__ import annotations

import functools
import json
import signal
import threading
from typing import Optional
from unittest import mock

from proxy import Fault, Seen
from support import LEASE, LONG, Case, aside

from dsync_client import Client, Error, Job, QueueFull


class Pushes(Case):
    def together(self, *options: dict[str, int]) -> tuple[list[Optional[BaseException]], int]:
        """What became of pushes that wait behind two slow ones, and the number of batches."""
        is_open = threading.Event()

        def hold(seen: Seen) -> None:
            if seen.body == b"slow":
                is_open.wait(LONG)

        proxy = self.proxy(hold)
        queue = Client(proxy.address, timeout=LONG).queue(self.name)
        slow = []
        for count in (1, 2):
            slow.append(aside(lambda: queue.push("slow")))
            self.until(functools.partial(lambda count: proxy.count("/push/") == count, count))
        gate = threading.Barrier(len(options))

        def push(at: int) -> None:
            gate.wait()
            self.assertEqual(queue.push(str(at), id=str(at), priority=options[at].get("priority", 0)), str(at))

        errors = [one.exception(LONG) for one in [aside(functools.partial(push, at)) for at in range(len(options))]]
        is_open.set()
        for one in slow:
            one.exception(LONG)
        return errors, proxy.count("push-batch")

    def test_pushes_that_wait_share_a_request_and_a_full_queue_refuses_each_by_itself(self) -> None:
        self.limit(max_jobs=20)
        errors, batches = self.together(*[{}] * 30)
        self.assertGreater(batches, 0)
        refused = {error.problem["job_id"] for error in errors if isinstance(error, QueueFull)}
        self.assertEqual((errors.count(None), len(refused)), (20, 10))
        self.assertEqual({job.id for job in self.queue.pop(30)} | refused, {str(at) for at in range(30)})

    def test_an_invalid_job_fails_alone(self) -> None:
        errors, _ = self.together(*[{}] * 9, {"priority": 99})
        self.assertEqual(errors[:9], [None] * 9)
        assert isinstance(errors[9], Error)
        self.assertEqual((errors[9].status, errors[9].outcome), (400, "none"))


class Workers(Case):
    def test_an_ack_travels_with_the_next_pop(self) -> None:
        self.queue.push_many(["a", "b", "c"])
        proxy = self.proxy()
        Client(proxy.address).queue(self.name).work(lambda job: None, drain=True)
        self.assertEqual((proxy.count("/pop/"), proxy.count("/ack/"), self.counts()), (4, 0, {"acked": 3}))

    def test_so_does_a_result_and_it_comes_alone_if_that_pop_fails(self) -> None:
        for fault, acks in ((None, 0), (Fault.REFUSE, 2)):
            ids = self.queue.push_many(["a", "b"])
            proxy = self.proxy(lambda seen, fault=fault: fault if b'"results"' in seen.body else None)  # type: ignore[misc]
            Client(proxy.address, timeout=1).queue(self.name).work(lambda job: job.text * 2, drain=True, results=True)
            self.assertEqual(([self.queue.result(id, wait=0) for id in ids], proxy.count("/ack/")), ([b"aa", b"bb"], acks))

    def test_many_large_results_of_jobs_that_were_fetched_ahead_are_kept(self) -> None:
        ids = self.queue.push_many([f"{at:04}" for at in range(120)])
        self.queue.work(lambda job: job.text * 16_384, drain=True, results=True, prefetch=99)
        self.assertEqual([self.queue.result(id, wait=0) for id in ids], [b"%04d" % at * 16_384 for at in range(120)])

    def test_a_worker_starts_no_thread_for_a_job(self) -> None:
        self.queue.push_many(["a"] * 3)
        started, start = [], threading.Thread.start

        def note(thread: threading.Thread) -> None:
            started.append((threading.current_thread().name, thread.name))
            start(thread)

        with mock.patch.object(threading.Thread, "start", note):
            self.queue.work(lambda job: None, drain=True, lease=LEASE)
        self.assertNotIn((threading.current_thread().name, "dsync renewal"), started)

    def test_a_pop_is_repeated_without_its_acks(self) -> None:
        self.queue.push_many(["a", "b"])
        route, key = f"/v1/queue/pop/{self.name}", {"Idempotency-Key": self.name}
        first = self.client.ask("POST", route, {"done": self.queue.pop()[0].receipt}, headers=key).document
        again = self.client.ask("POST", route, headers=key).document
        self.assertEqual(again["items"][0]["receipt"], first["items"][0]["receipt"])

    def test_a_job_is_acknowledged_although_the_next_pop_fails_and_a_drain_goes_on(self) -> None:
        self.queue.push_many(["a", "b"])
        proxy = self.proxy(lambda seen: Fault.REFUSE if b'"done"' in seen.body else None)
        Client(proxy.address, timeout=1).queue(self.name).work(lambda job: None, drain=True)
        self.assertEqual(self.counts(), {"acked": 2})

    def test_a_time_limit_or_a_block_of_the_function_keeps_its_own_ack(self) -> None:
        self.queue.push("limited", time_limit=LEASE)
        self.queue.push("block")

        def handle(job: Job) -> None:
            if job.text == "block":
                with job:
                    pass

        proxy = self.proxy()
        Client(proxy.address).queue(self.name).work(handle, drain=True)
        self.assertEqual((proxy.count("/ack/"), self.counts()), (2, {"acked": 2}))

    def test_the_grace_ends_the_wait_for_an_ack(self) -> None:
        self.queue.push("a")
        proxy = self.proxy(lambda seen: Fault.HANG if "/ack/" in seen.target else None)
        work = f"work(lambda job: os.kill(os.getpid(), signal.SIGTERM), grace=1, lease={LEASE})"
        program = self.program(f"Client({proxy.address!r}).queue(name).{work}")
        self.assertEqual(program.code(), 128 + signal.SIGTERM)

    def test_a_pop_says_which_receipts_were_stale(self) -> None:
        self.queue.push_many(["a", "b", "c"])
        first, second = self.queue.pop(2)
        second.nack(delay=LEASE)
        answer = self.client.ask("POST", f"/v1/queue/pop/{self.name}", {"done": [first.receipt, second.receipt]}).document
        self.assertEqual(([one["result"] for one in answer["done"]], len(answer["items"])), (["done", "stale"], 1))

    def test_quick_jobs_are_fetched_ahead_within_the_bound(self) -> None:
        self.queue.push_many([str(at) for at in range(100)])
        proxy, seen = self.proxy(), []
        Client(proxy.address).queue(self.name).work(lambda job: seen.append(int(job.text)), drain=True, prefetch=9)
        self.assertEqual((seen, self.counts()), (list(range(100)), {"acked": 100}))
        self.assertEqual(max(json.loads(one.body)["max"] for one in proxy.seen if "/pop/" in one.target), 10)

    def test_a_slow_job_keeps_no_others_and_delays_no_acks(self) -> None:
        self.queue.push_many([str(at) for at in range(30)])
        stop, go_on = threading.Event(), threading.Event()

        def handle(job: Job) -> None:
            if job.text == "12":
                go_on.wait(LONG)

        working = aside(lambda: self.queue.work(handle, prefetch=9, stop=stop, lease=LEASE))
        self.until(lambda: self.counts() == {"acked": 12, "leased": 1, "ready": 17})
        stop.set()
        go_on.set()
        working.result(LONG)
        self.assertEqual([(job.text, job.attempt) for job in self.queue.pop(30)], [(str(at), 1) for at in range(13, 30)])

    def test_a_stop_gives_back_what_was_fetched_ahead(self) -> None:
        self.queue.push_many([str(at) for at in range(30)])
        stop = threading.Event()
        self.queue.work(lambda job: stop.set() if job.text == "12" else None, prefetch=9, stop=stop, lease=LEASE)
        self.assertEqual(self.counts(), {"acked": 13, "ready": 17})
