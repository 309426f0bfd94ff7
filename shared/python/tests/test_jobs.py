"""Pushing, taking and settling jobs."""

from __future__ import annotations

import os
import signal
import threading
import time
from datetime import datetime, timedelta, timezone

from proxy import Fault, always, once
from support import LEASE, LONG, NODES, Case, aside

import dsync_client as dsync
from dsync_client import Client, Error, Unavailable


class Pushes(Case):
    def test_a_job_has_its_options(self) -> None:
        headers = {"to": "ann", "long": "ü" * 3500}
        self.queue.push("later", delay=timedelta(hours=1))
        self.queue.push("tomorrow", at=datetime.now(timezone.utc) + timedelta(days=1))
        self.queue.push("low")
        id = "ann+news@example.org"
        self.assertEqual(self.queue.push(bytearray(b"\0\xff"), id=id, priority=9, max_attempts=2, backoff=0, headers=headers), id)
        self.assertEqual(self.queue.push("again", id=id, durability="quorum"), id)
        self.queue.pop()[0].nack("no route")
        (job,) = self.queue.pop()
        self.assertEqual((job.id, job.payload, job.headers, job.priority), (id, b"\0\xff", headers, 9))
        self.assertEqual((job.attempt, job.max_attempts, job.last_error), (2, 2, "no route"))
        job.ack()
        self.queue.push("too late", delay=LEASE, ttl=0.2)
        self.until(lambda: self.counts() == {"ready": 1, "delayed": 2, "dead": 1, "acked": 1, "failed": 1})

    def test_a_batch_is_divided_into_requests(self) -> None:
        payloads = [str(at).encode() for at in range(1100)] + [b"\xff" * 400_000] * 3
        ids = self.queue.push_many([*payloads, dsync.NewJob("last", id="last", headers={"to": "ann"})])
        jobs: list[dsync.Job] = []
        while more := self.queue.pop(1000, lease=LEASE):
            jobs += more
        self.assertEqual([(job.id, job.payload) for job in jobs], list(zip(ids, [*payloads, b"last"])))
        self.queue.ack(jobs)
        self.assertEqual(self.counts(), {"acked": 1104})

    def test_a_batch_with_many_headers_can_be_forwarded(self) -> None:
        job = dsync.NewJob("x", headers={str(at): "" for at in range(720)})
        for node in NODES[:2]:
            self.assertEqual(len(Client(node, timeout=LONG).queue(self.name).push_many([job] * 100)), 100)

    def test_a_full_queue_is_told_at_once(self) -> None:
        proxy = self.proxy()
        queue = Client(proxy.address).queue(self.name)
        self.limit(max_jobs=2)
        for outcome, undone in (("done", [2]), ("none", [0, 1, 2])):
            with self.assertRaises(dsync.QueueFull) as full:
                queue.push_many(["a", "b", "c"])
            self.assertEqual((full.exception.outcome, full.exception.undone), (outcome, undone))
            self.assertEqual(len({item["id"] for item in full.exception.items}), 3)
        self.assertRaises(dsync.QueueFull, queue.push, "d")
        self.assertEqual(len(proxy.seen), 3)

    def test_a_push_that_may_have_arrived_says_so_and_can_be_repeated(self) -> None:
        dying = self.proxy(always("push", Fault.DIE))
        with self.assertRaises(Unavailable) as failed:
            Client(dying.address).queue(self.name).push("x")
        self.assertEqual(failed.exception.outcome, "unknown")
        self.queue.push("x", id=failed.exception.job_id)
        self.assertEqual(self.counts(), {"ready": 1})

    def test_what_is_too_long_is_refused_for_good(self) -> None:
        with self.assertRaises(Error) as refused:
            self.queue.push(b"x" * 20_000_000)
        self.assertEqual(refused.exception.status, 413)


class Pops(Case):
    def test_the_jobs_of_a_lost_answer_are_found_again(self) -> None:
        self.queue.push("x", max_attempts=1)
        dying = self.proxy(always("pop", Fault.DIE))
        jobs = Client(dying.address, *NODES).queue(self.name).pop(lease=LEASE)
        self.assertEqual([(job.text, job.attempt) for job in jobs], [("x", 1)])

    def test_a_pop_that_failed_can_be_asked_again(self) -> None:
        self.queue.push("x")
        with self.assertRaises(Unavailable) as failed:
            Client(self.proxy(always("pop", Fault.DIE)).address).queue(self.name).pop(lease=LEASE)
        (job,) = self.queue.pop(lease=LEASE, idempotency_key=failed.exception.idempotency_key)
        job.check()
        self.assertEqual(job.attempt, 1)

    def test_ctrl_c_gives_back_what_was_on_its_way(self) -> None:
        self.queue.push("x")
        proxy = self.proxy(always("pop", Fault.HOLD_ANSWER))
        program = self.program(f"Client({proxy.address!r}, timeout={LONG}).queue(name).pop(lease={LEASE}, wait=None)")
        self.until(lambda: self.counts() == {"leased": 1})
        proxy.rule = None
        program.signal(signal.SIGINT)
        program.code()
        self.assertEqual(self.counts(), {"ready": 1})

    def test_a_wait_goes_on_at_another_node_if_one_hangs(self) -> None:
        hanging, other = self.proxy(always("pop", Fault.HANG)), self.proxy()
        waiter = aside(lambda: Client(hanging.address, other.address).queue(self.name).pop(wait=LEASE))
        self.until(lambda: other.count("pop") or waiter.done())
        self.queue.push("x")
        self.assertEqual(len(waiter.result(LONG)), 1)

    def test_a_consumer_has_a_name(self) -> None:
        self.queue.push_many(["a", "b"])
        self.queue.pop(owner="billing")
        self.queue.pop()
        shown = str(self.jobs("leased"))
        self.assertIn("'billing'", shown)
        self.assertIn(f":{os.getpid()}'", shown)


class Leases(Case):
    def test_jobs_that_wait_for_their_turn_are_renewed(self) -> None:
        for text in "ab":
            self.queue.push(text)
        first, second = self.queue.pop(2, lease=6)
        with first:
            # Another consumer waits for longer than the lease.
            self.assertEqual(self.queue.pop(wait=6.5), [])
        with second:
            pass
        self.assertEqual(self.counts(), {"acked": 2})

    def test_without_a_block_jobs_are_renewed_on_request_until_they_are_dropped(self) -> None:
        self.queue.push_many(["kept", "dropped", "plain"])
        jobs = self.queue.pop(2, lease=6, renew=True)[:1] + self.queue.pop(lease=6)
        self.until(lambda: self.counts().get("ready") == 2)
        self.assertEqual(sorted(job["payload"] for job in self.jobs("ready")), ["dropped", "plain"])
        with self.assertRaises(dsync.JobLost), jobs[1]:
            self.fail("the job is somebody else's")
        with self.assertRaises(dsync.JobLost) as lost:
            self.queue.ack(jobs)
        self.assertEqual((lost.exception.outcome, lost.exception.undone), ("done", [1]))
        with self.assertRaises(dsync.JobLost) as lost:
            self.queue.release(jobs)
        self.assertEqual((lost.exception.outcome, lost.exception.undone), ("none", [0, 1]))


class Results(Case):
    def test_what_a_block_says_of_its_job_counts(self) -> None:
        self.queue.push("x")
        with self.queue.pop()[0] as job:
            job.reject("bad address")
        self.assertEqual(self.counts()["dead"], 1)

    def test_ctrl_c_in_a_block_ends_it_whatever_the_queue_says(self) -> None:
        self.queue.push("x")
        (job,) = self.queue.pop()
        self.client.ask("POST", f"/v1/queue/ack/{self.name}", {"receipt": job.receipt})
        with self.assertLogs("dsync_client", "WARNING"), self.assertRaises(KeyboardInterrupt), job:
            raise KeyboardInterrupt

    def test_any_error_text_reaches_the_queue(self) -> None:
        self.queue.push("x", backoff=0, max_attempts=0)
        for given, kept in ((os.fsdecode(b"caf\xe9"), "caf\\udce9"), ("--force", "--force "), ("😀" * 9000, "😀" * 100)):
            self.queue.pop()[0].nack(given)
            (job,) = self.queue.pop()
            self.assertEqual((job.last_error or "")[:100], kept)
            job.release()

    def test_a_child_does_not_settle_the_job_of_its_parent(self) -> None:
        self.queue.push("x", max_attempts=1)
        program = self.program("""
            with queue.pop()[0] as job:
                if os.fork() == 0:
                    try:
                        job.ack()
                    except Error as error:
                        print(error.code)
                    sys.exit(0)
                print(os.wait()[1])
                input()
        """)
        self.assertEqual([program.line(), program.line(), self.counts()], ["other_process", "0", {"leased": 1}])
        program.go_on()
        self.assertEqual((program.code(), self.counts()), (0, {"acked": 1}))

    def test_an_answer_that_is_lost_does_not_lose_the_job(self) -> None:
        self.queue.push_many(["a", "b"])
        proxy = self.proxy(once("queue/ack", Fault.LOSE_ANSWER))
        first, second = Client(proxy.address).queue(self.name).pop(2)
        first.ack()
        proxy.rule = once("queue/nack", Fault.LOSE_ANSWER)
        second.nack(delay=LEASE)
        self.assertEqual(self.counts(), {"delayed": 1, "acked": 1, "failed": 1})


class Outages(Case):
    def test_a_result_is_told_for_as_long_as_the_lease_lasts(self) -> None:
        self.queue.push("x", max_attempts=1)
        proxy, stop = self.proxy(), threading.Event()
        queue = Client(proxy.address, timeout=2).queue(self.name)

        def handle(job: dsync.Job) -> None:
            proxy.down()
            stop.set()

        worker = aside(lambda: queue.work(handle, lease=LEASE, stop=stop))
        self.assertTrue(stop.wait(LONG))
        time.sleep(4)
        proxy.up()
        worker.result(LONG)
        self.assertEqual(self.counts(), {"acked": 1})

    def test_finished_work_is_never_told_as_failed(self) -> None:
        self.queue.push("x", max_attempts=1)
        proxy, stop = self.proxy(always("queue/ack", Fault.REFUSE)), threading.Event()

        def handle(job: dsync.Job) -> None:
            stop.set()
            job.ack()

        with self.assertLogs("dsync_client") as logs:
            Client(proxy.address, timeout=2).queue(self.name).work(handle, lease=5, stop=stop)
        self.assertIn("is not confirmed", logs.output[-1])
        self.assertNotIn("failed", str(logs.output))
        self.assertEqual(proxy.count("nack"), 0)

    def test_a_worker_goes_on_after_an_outage_with_the_job_that_it_had_got(self) -> None:
        self.queue.push("x", max_attempts=1)
        proxy, stop = self.proxy(once("pop", Fault.DIE)), threading.Event()
        with self.assertLogs("dsync_client", "WARNING") as logs:
            worker = aside(lambda: Client(proxy.address).queue(self.name).work(lambda job: stop.set(), lease=LEASE, stop=stop))
            self.until(lambda: len(logs.output) > 1)
        proxy.up()
        worker.result(LONG)
        self.assertEqual(self.counts(), {"acked": 1})
