"""A drain reports the jobs that have failed, and a reader learns of a result that could not be stored."""

from __future__ import annotations

import json

from support import LEASE, AsyncCase, Case, awaited

from dsync_client import FailedJobs, Job, NewJob, ResultNotKept
from dsync_client.aio import AsyncJob

LARGEST = 512 * 1024
JOBS = [NewJob("flaky", backoff=0), NewJob("fails", backoff=LEASE), NewJob("fails", max_attempts=2, backoff=0), NewJob("ok")]


def run(text: str, attempt: int) -> None:
    if text == "fails" or (text == "flaky" and attempt == 1):
        raise ValueError(text)


class Drains(AsyncCase):
    def test_threads_report_only_the_jobs_that_still_fail(self) -> None:
        self.queue.push_many(JOBS[:1] * 20)
        self.assertFalse(self.queue.work(lambda job: run(job.text, job.attempt), drain=True, threads=4))
        self.queue.push_many(JOBS)
        failed = self.queue.work(lambda job: run(job.text, job.attempt), drain=True, threads=4)
        self.assertEqual((failed, self.counts()["acked"]), (FailedJobs(dead=1, retrying=1), 22))

    def test_a_drain_warns_once_if_its_queue_does_not_exist(self) -> None:
        with self.assertLogs("dsync_client", "WARNING") as logs:
            self.assertFalse(self.client.queue(f"{self.name}-typo").work(print, drain=True))
        self.assertEqual([record.getMessage() for record in logs.records], [f"there is no queue {self.name}-typo"])

    @awaited
    async def test_tasks_report_only_the_jobs_that_still_fail(self) -> None:
        async def handle(job: AsyncJob) -> None:
            run(job.text, job.attempt)

        self.queue.push_many(JOBS)
        failed = await self.aio.queue(self.name).work(handle, drain=True, concurrency=4)
        self.assertEqual((failed, self.counts()["acked"]), (FailedJobs(dead=1, retrying=1), 2))


class Results(Case):
    def test_the_largest_results_are_kept_even_with_a_prefetch(self) -> None:
        ids = self.queue.push_many(["x"] * 8)
        self.queue.work(lambda job: b"\xff" * LARGEST, drain=True, results=True, prefetch=7)
        self.assertEqual([self.queue.result(id, wait=0) == b"\xff" * LARGEST for id in ids], [True] * 8)

    def test_a_larger_result_is_an_error_for_its_reader_and_the_job_is_done(self) -> None:
        def handle(job: Job) -> object:
            if job.text == "acks":
                job.ack("x" * (LARGEST + 1))
            return "x" * 4 * LARGEST

        ids = self.queue.push_many(["acks", "returns"])
        self.queue.work(handle, drain=True, results=True)
        for id in ids:
            self.assertRaisesRegex(ResultNotKept, f"the limit is {LARGEST}", self.queue.result, id, wait=0)
        self.assertEqual(self.counts(), {"acked": 2})

    def test_an_ack_over_http_needs_no_check_of_the_size(self) -> None:
        id = self.queue.push("x")
        given = {"receipt": self.queue.pop()[0].receipt, "result": "x" * (LARGEST + 1)}
        self.client.ask("POST", f"/v1/queue/ack/{self.name}", body=json.dumps(given).encode())
        self.assertRaises(ResultNotKept, self.queue.result, id, wait=0)
