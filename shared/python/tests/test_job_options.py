"""Options of jobs, one job by its id, and results."""

from __future__ import annotations

import asyncio
import contextlib
import time
from datetime import datetime, timedelta, timezone

from proxy import Fault, once
from support import LEASE, LONG, Case, aside

import dsync_client as dsync
from dsync_client import Client, Error, Job, JobStatus, NewJob


class ById(Case):
    def status(self, id: str = "a") -> JobStatus:
        status = self.queue.job(id)
        assert status
        return status


class Options(ById):
    def test_dicts_and_lists_are_json(self) -> None:
        self.queue.push({"user": 2**70, "name": "ü"})
        self.queue.push_many([[1], NewJob({"a": None})])
        self.assertEqual([job.json() for job in self.queue.pop(3)], [{"user": 2**70, "name": "ü"}, [1], {"a": None}])
        self.assertRaises(TypeError, self.queue.push_many, {"a": 1})
        self.assertRaises(ValueError, self.queue.push, [float("nan")])

    def test_an_instant_is_sent_as_one(self) -> None:
        at = datetime(2033, 1, 1, 2, tzinfo=timezone(timedelta(hours=2)))
        self.queue.push("x", id="a", at=at)
        self.queue.push_many([NewJob("x", id="b", at=at)])
        self.assertEqual({self.status(id).document["at"][:19] for id in "ab"}, {"2033-01-01T00:00:00"})

    def test_a_taken_id(self) -> None:
        self.queue.push("first", id="a")
        with self.assertRaises(dsync.JobExists) as refused:
            self.queue.push("second", id="a", if_exists="refuse")
        self.assertEqual((refused.exception.job_id, refused.exception.outcome), ("a", "none"))
        with self.assertRaises(dsync.JobExists) as refused:
            self.queue.push_many([NewJob("x", id="b", delay=LEASE), NewJob("x", id="a", if_exists="refuse")])
        self.assertEqual(refused.exception.undone, [1])
        self.queue.push_many([NewJob("third", id="a", if_exists="replace")])
        (job,) = self.queue.pop()
        self.queue.push("fourth", id="a", if_exists="again", headers={"k": "v"})
        job.ack()
        self.assertEqual((job.text, self.status().payload), ("third", b"fourth"))
        self.assertRaisesRegex(ValueError, "needs an id", self.queue.push, "x", if_exists="replace")

    def test_a_smaller_fence_adds_nothing(self) -> None:
        self.queue.push("x", fence=2**63 + 1)
        self.assertRaises(dsync.StaleFence, self.queue.push, "x", fence=2**63)
        self.assertRaises(dsync.StaleFence, self.queue.push_many, ["x", "y"], fence=1)
        self.queue.push_many(["x"], fence=1, fence_name="other")
        self.assertEqual(self.counts(), {"ready": 2})

    def test_what_is_not_given_is_left_to_the_queue(self) -> None:
        self.assertEqual(set(self.queue.defaults().values()), {None})
        self.assertTrue(self.queue.create(lease=timedelta(minutes=9), max_attempts=2, retention=60))
        self.assertFalse(self.queue.create())
        defaults = {"lease": 540, "max_attempts": 2, "backoff": 7, "retention": None}
        self.assertEqual([self.queue.defaults(backoff=7, unset="retention"), self.queue.defaults()], [defaults] * 2)
        self.queue.push("x", id="a")
        self.queue.push_many(["x", NewJob("x", max_attempts=5)])
        self.assertEqual([(job.lease, job.max_attempts) for job in self.queue.pop(3)], [(540, 2), (540, 2), (540, 5)])
        self.assertEqual(self.status().document["backoff_ms"], 7000)

    def test_the_lease_of_the_queue_is_renewed(self) -> None:
        self.queue.create(lease=3)
        self.queue.push("x")
        self.queue.work(lambda job: time.sleep(4), drain=True)
        self.assertEqual(self.counts(), {"acked": 1})

    def test_a_queue_can_allow_deleting_its_oldest_dead_letters(self) -> None:
        self.assertEqual(self.queue.limit(dead_letters="delete-oldest")["dead_letters"], "delete-oldest")
        self.assertEqual(self.queue.limit(max_jobs=5)["dead_letters"], "delete-oldest")
        self.assertNotIn("dead_letters", self.queue.limit(dead_letters="keep"))

    def test_groups_and_limits(self) -> None:
        limits = self.queue.limit(max_per_group=1, rate=0.5, burst=9, dedup=timedelta(minutes=1))
        self.assertEqual((limits["max_per_group"], limits["rate"], limits["dedup_ms"]), (1, "1/2s", 60_000))
        self.assertIsNone(self.queue.limit(rate=0)["rate"])
        self.queue.push("x", group="g")
        self.queue.push_many([NewJob("x", group="g"), NewJob("x", group="h")])
        self.assertEqual([job.group for job in self.queue.pop(3)], ["g", "h"])


class Changes(ById):
    def test_a_job_is_moved_shown_and_taken_away(self) -> None:
        self.assertIsNone(self.queue.job("a"))
        self.queue.push(b"\xff" * 5000, id="a")
        self.queue.reschedule("a", delay=timedelta(days=365))
        self.assertGreater(self.status().due_in or 0, 364 * 86400)
        self.queue.reschedule("a", at=datetime.now() + timedelta(hours=1))
        self.assertLess(self.status().due_in or 1e9, 3700)
        self.queue.run_now("a")
        (job,) = self.queue.pop(lease=LEASE, owner="ann")
        job.progress("half")
        shown = self.status()
        self.assertEqual((shown.state, shown.consumer, shown.receipt, shown.progress), ("leased", "ann", job.receipt, "half"))
        self.assertEqual(shown.payload, job.payload)
        with self.assertRaises(Error) as refused:
            self.queue.run_now("a")
        self.assertEqual(refused.exception.code, "wrong_state")
        self.queue.force_release("a", "ann is gone", receipt=job.receipt)
        self.assertRaisesRegex(dsync.JobLost, "lease", job.progress, "more")
        self.assertEqual((job.cancelled, job.timed_out, self.status().attempts), (False, False, 0))
        self.assertEqual([self.queue.cancel("a"), self.queue.cancel("a"), self.status().state], [True, False, "cancelled"])

    def test_a_change_whose_answer_is_lost_is_repeated(self) -> None:
        self.queue.push("x", id="a")
        self.assertTrue(Client(self.proxy(once("cancel", Fault.LOSE_ANSWER)).address).queue(self.name).cancel("a"))


class Results(ById):
    def test_a_result_is_waited_for_in_several_requests(self) -> None:
        proxy = self.proxy()
        called = aside(lambda: Client(proxy.address).queue(self.name).call(NewJob("x", id="a")))
        self.until(lambda: proxy.count("job-wait") > 1)
        self.queue.work(lambda job: job.ack({"sum": 3}), drain=True)
        self.assertEqual([called.result(LONG), self.queue.result("a", wait=0)], [b'{"sum":3}'] * 2)

    def test_a_call_gets_its_own_result_although_another_job_has_taken_the_id(self) -> None:
        called = aside(lambda: self.queue.call(NewJob("first", id="a")))
        self.queue.pop(wait=LONG)[0].ack("own")
        self.queue.push("second", id="a", if_exists="again")
        self.queue.pop()[0].ack("other")
        self.assertEqual(called.result(LONG), b"own")

    def test_a_job_is_given_back_for_later(self) -> None:
        self.queue.push("x", id="a", max_attempts=1)
        self.queue.pop()[0].release(delay=3600)
        self.assertEqual((self.status().state, self.status().attempts), ("delayed", 0))

    def test_an_end_without_a_result(self) -> None:
        self.queue.limit(dedup=0)
        with self.assertRaises(dsync.StillPending) as pending:
            self.queue.call("x", wait=timedelta(milliseconds=50))
        self.queue.pop()[0].ack()
        self.assertIsNone(self.queue.result(pending.exception.job_id or ""))
        dead, cancelled = self.queue.push_many(["x", "y"])
        self.queue.pop()[0].reject("no such user")
        self.assertEqual([self.queue.cancel(dead), self.queue.cancel(cancelled)], [False, True])
        self.assertRaisesRegex(dsync.JobDead, "no such user", self.queue.result, dead)
        self.assertRaises(dsync.JobCancelled, self.queue.result, cancelled)
        self.assertRaisesRegex(Error, "no job", self.queue.result, "unknown")


class Stops(ById):
    def test_a_renewal_finds_it_cancelled(self) -> None:
        self.queue.push("x", id="a")
        with self.assertRaises(dsync.JobCancelled), self.queue.pop(lease=6)[0] as job:
            self.assertTrue(self.queue.cancel("a") and self.status().cancelling)
            self.assertTrue(job.lost.wait(LONG) and job.cancelled)
        self.assertEqual((self.status().state, self.counts()), ("cancelled", {}))

    def test_a_handler_that_returns_at_a_loss_has_not_done_its_job(self) -> None:
        runs: list[str] = []

        def handle(job: Job) -> str:
            runs.append(job.id)
            if runs.count(job.id) == 1:
                # As after an outage: the lease is over here, but not at the nodes.
                job._lost.set()
            with contextlib.suppress(dsync.JobLost):
                if job.id == "checks":
                    job.check()
                if job.id != "looks" or not job.lost.is_set():
                    return "all"
            return "a part"

        ids = ["looks", "checks", "goes-on"]
        self.queue.push_many([NewJob("x", id=id, max_attempts=1) for id in ids])
        self.queue.work(handle, lease=LEASE, results=True, drain=True)
        self.assertEqual([self.queue.result(id, wait=0) for id in ids], [b"all"] * 3)
        self.assertEqual([runs.count(id) for id in ids], [2, 2, 1])

    def test_progress_finds_it_cancelled(self) -> None:
        def handle(job: Job) -> None:
            self.queue.cancel(job.id)
            job.progress("half")

        self.queue.push("x", id="a")
        self.queue.work(handle, lease=LEASE, drain=True)
        self.assertEqual((self.status().state, self.counts()), ("cancelled", {}))

    def test_a_header_that_can_be_no_time_limit_is_ignored(self) -> None:
        self.queue.push("x", headers={"dsync-timeout-ms": "9" * 400})
        self.assertIsNone(self.queue.pop()[0].time_limit)

    def test_the_time_limit_fails_it(self) -> None:
        self.queue.push("x", id="a", time_limit=timedelta(seconds=1), max_attempts=1)
        with self.assertRaises(dsync.JobTimedOut), self.queue.pop(lease=LEASE)[0] as job:
            self.assertTrue(job.lost.wait(LONG) and job.timed_out)
        self.assertEqual((self.status().state, self.status().errors), ("dead", ("the time limit of 1000 ms was exceeded",)))

    def test_a_coroutine_is_cancelled_and_the_worker_goes_on(self) -> None:
        async def handle(job: Job) -> None:
            if job.id == "b":
                self.queue.cancel("b")
            await asyncio.sleep(0 if job.id == "c" else LEASE)

        self.queue.push_many([NewJob("x", id="a", time_limit=0.5, max_attempts=1), NewJob("x", id="b"), NewJob("x", id="c")])
        aside(lambda: self.queue.work(handle, lease=6, drain=True)).result(LONG)
        self.assertEqual([self.status(id).state for id in "abc"], ["dead", "cancelled", "done"])
        self.assertIn("time limit", self.status().errors[0])


class Schedules(Case):
    def test_a_schedule_is_added_listed_and_changed(self) -> None:
        cron = self.queue.cron
        self.assertEqual(cron.list(), [])
        added = cron.add("year", {"a": 1}, cron="0 3 1 1 *", tz="Europe/Berlin", missed="all", headers={"k": "v=w"}, group="g")
        self.assertEqual((added.tz, added.missed, added.next[0].timetuple()[1:4]), ("Europe/Berlin", "all", (1, 1, 2)))
        self.assertEqual(cron.list(), [added])
        self.assertEqual((cron.pause("year").next, cron.resume("year").next), ((), added.next))
        id = cron.run("year")
        (job,) = self.queue.pop()
        self.assertEqual((job.id, job.json(), job.group, job.headers["k"]), (id, {"a": 1}, "g", "v=w"))
        self.assertEqual([cron.delete("year"), cron.delete("year"), cron.list()], [True, False, []])
        self.assertRaises(Error, cron.pause, "year")
        self.assertRaises(ValueError, cron.add, "none", "x")

    def test_an_interval_pushes_jobs(self) -> None:
        self.assertEqual(self.queue.cron.add("tick", "x", every=timedelta(seconds=1)).every, 1)
        self.addCleanup(self.queue.cron.delete, "tick")
        self.assertEqual(self.queue.pop(wait=LONG)[0].headers["dsync-schedule"], "tick")


class Durations(Case):
    def test_a_negative_one_is_named(self) -> None:
        self.assertRaisesRegex(ValueError, "ttl must not be negative: it is -1 s", self.cache.set, self.name, "x", ttl=-1)
        self.assertRaisesRegex(ValueError, "ttl must not be negative", self.queue.push, "x", ttl=timedelta(hours=-1))
        self.assertRaisesRegex(ValueError, "lease must not be negative", self.queue.pop, lease=-1)
        self.queue.push("its time has passed", delay=-1)
        self.assertEqual(self.counts(), {"ready": 1})

    def test_long_ones_and_those_of_ask(self) -> None:
        self.cache.set(self.name, "x", ttl=timedelta(days=730))
        self.assertGreater(self.cache.ttl(self.name) or 0, 729 * 86400)
        long = timedelta(seconds=LONG)
        self.assertEqual(self.client.ask("GET", f"/v1/cache/key/{self.name}", wait=long, within=long, attempt=long).body, b"x")
