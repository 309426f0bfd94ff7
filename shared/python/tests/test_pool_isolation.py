"""A time limit, a retiring process or a stop does not harm other jobs of `python -m dsync_client work`."""

from __future__ import annotations

import os
import signal
import time

from pool_case import PoolCase
from support import LONG

from dsync_client import NewJob
from dsync_client._pool import place
from dsync_client._worker import IDLE


class Successors(PoolCase):
    def test_an_overdue_job_is_killed_only_after_the_other_jobs_have_finished(self) -> None:
        self.queue.push(str(self.folder / "go"), max_attempts=1)
        self.start("--threads", "2")
        _, first = self.begun()
        self.queue.push_many([NewJob("sleep", time_limit=2, max_attempts=1), "text"])
        self.assertEqual(self.begun(), ("sleep", first))
        self.assertEqual(self.begun()[0], "text")
        os.kill(first, 0)
        (self.folder / "go").touch()
        self.logs(f"process {first} has ended")
        self.until(lambda: self.counts() == {"acked": 2, "dead": 1, "failed": 1})
        self.assertEqual(self.jobs("dead")[0]["errors"], ["the time limit of 2000 ms was exceeded"])

    def test_a_successor_uses_exactly_the_threads_that_a_retired_process_leaves_free(self) -> None:
        other = self.client.queue(self.name + "-other")
        self.queue.push_many([str(self.folder / "go")] * 3)
        self.start("--threads", "2", "--max-jobs-per-process", "2", "-q", other.name)
        self.begun()
        self.begun()
        other.push_many(["text"] * 4)
        self.assertEqual([self.begun()[0] for _ in range(4)], ["text"] * 4)
        self.assertEqual(self.counts(), {"leased": 2, "ready": 1})
        (self.folder / "go").touch()
        self.until(lambda: self.counts() == {"acked": 3})


class TimeLimits(PoolCase):
    def test_an_overdue_job_is_killed_before_its_retry(self) -> None:
        self.queue.push(str(self.folder / "go"), id="neighbor", max_attempts=1)
        self.start("--threads", "2", "--lease", "10")
        _, first = self.begun()
        self.queue.push("sleep", time_limit=2, max_attempts=2, backoff=0.01)
        self.assertEqual(self.begun(), ("sleep", first))
        _, second = self.begun()
        self.assertRaises(ProcessLookupError, os.kill, first, 0)
        # Isolating such retries would run them one at a time after an outage has made many jobs time out.
        self.assertEqual(self.begun()[1], second)
        self.logs(f"job neighbor of {self.name} is requeued because its process has ended")
        (self.folder / "go").touch()
        self.until(lambda: self.counts() == {"acked": 1, "dead": 1, "failed": 2})

    def test_an_overdue_job_that_is_spared_for_another_job_may_still_succeed(self) -> None:
        self.queue.push("sleep")
        self.start("--threads", "2")
        self.begun()
        self.queue.push(str(self.folder / "go"), time_limit=2, max_attempts=1)
        self.logs("a job has exceeded its time limit")
        (self.folder / "go").touch()
        self.until(lambda: self.counts() == {"acked": 1, "leased": 1})

    def test_a_late_return_succeeds_unless_the_handler_noticed_the_limit(self) -> None:
        # This job keeps the process alive, however late the others return.
        self.queue.push("sleep")
        self.start("--threads", "3")
        self.begun()
        self.queue.push_many(NewJob(text, id=text, time_limit=1, max_attempts=1) for text in ("late", "give-up"))
        self.assertEqual(self.queue.result("late", wait=LONG), b"late")
        self.until(lambda: [job["id"] for job in self.jobs("dead")] == ["give-up"])


class MemoryLimit(PoolCase):
    def test_oversized_processes_take_no_jobs_and_do_not_accumulate(self) -> None:
        self.start("--threads", "6", "--max-memory-per-process", "1MiB")
        pids = set()
        for name in ("first", "second"):
            self.queue.push(str(self.folder / name))
            pids.add(self.begun()[1])
            self.queue.push("none")
            self.begun()
            self.logs("MiB of memory")
            self.assertEqual(len(pids), 1 if name == "first" else 2)
        self.logs("no new jobs are taken")
        self.queue.push("text")
        time.sleep(IDLE + 1)
        self.assertLessEqual(self.counts().get("acked", 0), 2)
        (self.folder / "first").touch()
        self.assertNotIn(self.begun()[1], pids)


class ProcessLimit(PoolCase):
    def test_the_last_permitted_process_keeps_taking_jobs(self) -> None:
        self.start("--threads", "12", "--max-jobs-per-process", "1")
        pids: set[int] = set()
        while len(pids) <= place.RETIRED_MAX:
            if pids:
                # Until its waiting pops have timed out, the retired process would get the next job too.
                time.sleep(IDLE)
            self.queue.push("sleep")
            pids.add(self.begun()[1])
        self.queue.push_many(["text"] * 30)
        self.assertLessEqual({self.begun()[1] for _ in range(30)}, pids)


class MainThread(PoolCase):
    def test_jobs_of_all_queues_can_set_signal_handlers(self) -> None:
        queues = [self.queue, self.client.queue(self.name + "-other")]
        for queue in queues:
            queue.push("signal", max_attempts=1)
        self.start("--drain", "-q", queues[1].name)
        self.ended()
        self.assertEqual([queue.stats()["totals"]["acked"] for queue in queues], [1, 1])

    def test_an_alarm_that_a_job_leaves_behind_does_not_stop_the_worker(self) -> None:
        self.queue.push("alarm", max_attempts=1)
        self.start()
        self.logs("ZeroDivisionError")
        self.queue.push("text", id="next")
        self.until(lambda: (job := self.queue.job("next")) and job.state == "done")


class Shutdowns(PoolCase):
    def test_a_job_whose_subprocess_gets_the_stop_signal_is_requeued(self) -> None:
        self.queue.push("program", id=self.name, max_attempts=1)
        for threads in "12":
            self.start("--threads", threads)
            _, child = self.begun()
            self.begun()
            self.pool.terminate()
            os.killpg(child, signal.SIGTERM)
            self.ended()
            self.assertEqual(self.counts(), {"ready": 1})

    def test_a_failure_uses_an_attempt_if_only_the_supervisor_was_signalled(self) -> None:
        self.queue.push(str(self.folder / "go"), headers={"error": "card declined"}, max_attempts=1)
        self.start()
        self.begun()
        self.pool.terminate()
        self.logs("stopping")
        (self.folder / "go").touch()
        self.ended()
        self.assertEqual(self.counts(), {"dead": 1, "failed": 1})

    def test_a_job_that_signals_its_own_process_uses_an_attempt(self) -> None:
        self.queue.push("term-and-fail", max_attempts=1)
        self.start("--drain")
        self.ended(82)
        self.assertEqual(self.counts(), {"dead": 1, "failed": 1})
