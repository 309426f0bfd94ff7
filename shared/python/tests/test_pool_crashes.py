"""Whose fault it is when a process of `python -m dsync_client work` dies."""

from __future__ import annotations

import os
import signal
import time
from typing import Optional

from pool_case import PoolCase
from proxy import Fault, always, once
from support import LEASE, LONG

from dsync_client import Job, NewJob, Queue, _notes
from dsync_client._pool.trials import WAIT_MAX
from dsync_client._worker import IDLE


class CrashCase(PoolCase):
    def crowd(self, healthy: int, then: str, max_attempts: int) -> None:
        """Jobs that run until the file `go` exists, and one among them that kills when there is the file `kill`."""
        self.queue.push_many([NewJob(str(self.folder / "go"), max_attempts=max_attempts)] * healthy)
        self.queue.push(str(self.folder / "kill"), id="bad", headers={"then": then}, max_attempts=max_attempts, backoff=0.01)

    def crash(self, running: int) -> None:
        for _ in range(running):
            self.begun()
        (self.folder / "kill").touch()


class Guilt(CrashCase):
    def test_only_the_job_that_kills_its_process_loses_attempts(self) -> None:
        self.crowd(7, "kill", max_attempts=1)
        self.start("--threads", "8", "--drain")
        self.crash(8)
        self.logs("is to run alone")
        (self.folder / "go").touch()
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 7, "dead": 1, "failed": 1})
        errors = [error.partition("\n")[0] for error in self.jobs("dead")[0]["errors"]]
        died = "its process ended with signal 9"
        self.assertEqual(errors, [f"released: {died} while 8 jobs were running", died])


class Trials(PoolCase):
    def accuse(self, job: Job, more: str = "") -> None:
        reason = {"receipt": job.receipt, "reason": f"its process ended with signal 9{more}"}
        self.client.ask("POST", f"/v1/queue/release/{job._queue.name}", reason)

    def meet(self, time_limit: float) -> None:
        """A job that runs until the file `go` exists, and then a suspect that is guilty."""
        self.queue.push("kill", id="bad", headers={"then": "kill"}, max_attempts=1, time_limit=time_limit)
        [bad] = self.queue.pop(lease=LEASE)
        self.queue.push(str(self.folder / "go"), max_attempts=1)
        self.start("--threads", "2", "--drain")
        self.begun()
        self.accuse(bad)

    def test_a_suspect_that_crashes_again_does_not_restart_a_running_job(self) -> None:
        self.meet(20)
        self.logs("is a dead letter")
        self.assertEqual([job["errors"] for job in self.jobs("leased")], [[]])
        (self.folder / "go").touch()
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})

    def test_other_jobs_run_while_suspects_run_or_wait(self) -> None:
        self.queue.push_many(["sleep"] * 3)
        for job in self.queue.pop(3):
            self.accuse(job, _notes.Run(0, 0).line(LEASE))
        self.start("--threads", "2")
        _, isolated = self.begun()
        self.queue.push("text")
        text, pid = self.begun()
        self.assertEqual(text, "text")
        self.assertNotEqual(pid, isolated)

    def test_a_suspect_keeps_its_lease_when_the_process_that_popped_it_dies(self) -> None:
        self.queue.push(str(self.folder / "go"), id="suspect")
        self.accuse(self.queue.pop()[0])
        self.start("--threads", "2")
        self.begun()
        [before] = self.jobs("leased")
        os.kill(int(before["consumer"].rpartition(":")[2]), signal.SIGKILL)
        self.logs("has ended with signal 9")
        self.queue.push("text")
        self.assertEqual(self.begun()[0], "text")
        (self.folder / "go").touch()
        self.until(lambda: self.counts() == {"acked": 2})
        self.pool.terminate()
        self.assertNotIn("was lost", self.ended())

    def test_a_suspect_that_outlasts_its_trial_lets_the_next_one_start_and_still_fails_alone(self) -> None:
        self.queue.push(str(self.folder / "go"), max_attempts=1, time_limit=40)
        [innocent] = self.queue.pop(lease=LEASE)
        self.queue.push(str(self.folder / "kill"), id="bad", headers={"then": "kill"}, max_attempts=1)
        self.accuse(self.queue.pop()[0], _notes.Run(0, 0).line(0, crashes=3))
        self.start("--threads", "2", "--drain")
        self.begun()
        # It is on trial itself then.
        self.accuse(innocent, _notes.Run(0, 0).line(LEASE))
        self.begun()
        (self.folder / "kill").touch()
        self.logs("job bad of")
        self.assertEqual([job["id"] for job in self.jobs("dead")], ["bad"])
        (self.folder / "go").touch()
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})

    def test_a_suspect_that_waits_for_another_job_does_not_keep_that_out_for_ever(self) -> None:
        other = self.client.queue(self.name + "-other")
        self.queue.push(f"call:{other.name}", id="parent")
        self.accuse(self.queue.pop()[0])
        self.start("-q", other.name)
        self.begun()
        other.push("text", id="child")
        self.assertEqual(self.queue.result("parent", wait=LONG), "é".encode())


class Supervisors(CrashCase):
    def test_a_job_that_kills_the_supervisor_too_takes_no_others_to_the_dead_letters(self) -> None:
        self.crowd(3, "kill all", max_attempts=2)
        self.start("--threads", "4", "--lease", "5")
        self.crash(4)
        self.ended(-9)
        self.until(lambda: self.counts().get("ready") == 4)
        self.start("--threads", "4", "--lease", "5")
        self.begun()
        (self.folder / "go").touch()
        self.ended(-9)

        def has_settled() -> bool:
            # A process that outlives its supervisor may give the bad job back uncounted, so that it kills one more worker.
            if self.pool.poll() is not None:
                self.start("--threads", "4", "--lease", "5")
            return self.counts() == {"acked": 3, "dead": 1, "failed": 5}

        self.until(has_settled)


class Containers(PoolCase):
    """A job whose lease has expired may have got all processes killed, so the worker must hold no other job while it runs."""

    def expire(self, *jobs: NewJob, queue: Optional[Queue] = None, leases: int = 2) -> None:
        """Pushes jobs and lets that many leases of each expire."""
        queue = queue or self.queue
        queue.push_many(jobs)
        count = queue.stats()["ready"]
        for _ in range(leases):
            self.client.ask("POST", f"/v1/queue/pop/{queue.name}", {"max": count, "lease_ms": 500})
            self.until(lambda: queue.stats()["ready"] == count)

    def bad_job(self) -> NewJob:
        return NewJob(str(self.folder / "kill"), id="bad", headers={"then": "kill container"})

    def assert_only_the_bad_job_is_lost(self) -> None:
        (self.folder / "kill").touch()
        self.ended(-9)
        self.assertEqual([job["id"] for job in self.jobs("leased")], ["bad"])

    def check_that_no_job_is_taken_beside_a_suspect(self, *flags: str) -> None:
        healthy = self.client.queue(self.name + "-other")
        self.expire(NewJob("sleep"), queue=healthy)
        self.expire(self.bad_job())
        healthy.pause()
        self.start("-q", healthy.name, *flags)
        self.begun()
        healthy.resume()
        time.sleep(IDLE)
        self.assert_only_the_bad_job_is_lost()
        # Even a job that is released at once would lose an attempt if the worker were killed at that moment.
        self.assertEqual(healthy.stats()["totals"]["delivered"], 2)

    def test_other_threads_do_not_pop_another_suspect(self) -> None:
        self.check_that_no_job_is_taken_beside_a_suspect("--threads", "2")

    def test_other_processes_do_not_pop_another_suspect(self) -> None:
        self.check_that_no_job_is_taken_beside_a_suspect("--processes", "2")

    def test_no_pop_is_still_waiting_when_a_suspect_starts(self) -> None:
        self.expire(self.bad_job())
        self.start("--one-process", "--threads", "2")
        self.begun()
        self.queue.push("sleep")
        self.assert_only_the_bad_job_is_lost()
        self.assertEqual(self.queue.stats()["totals"]["delivered"], 3)

    def test_a_suspect_waits_for_a_job_in_another_process(self) -> None:
        other = self.client.queue(self.name + "-other")
        other.push(str(self.folder / "go"))
        self.expire(self.bad_job())
        self.queue.pause()
        self.start("-q", other.name)
        self.begun()
        (self.folder / "kill").touch()
        self.queue.resume()
        self.until(lambda: self.jobs("leased"))
        time.sleep(1)
        (self.folder / "go").touch()
        self.ended(-9)
        self.assertEqual(other.stats()["totals"]["acked"], 1)

    def test_prefetched_jobs_are_released_before_a_suspect_starts(self) -> None:
        self.expire(self.bad_job())
        # The quick jobs come first and raise the prefetch, so that one pop returns both the suspect and the last job.
        self.queue.push_many([NewJob("none", priority=9)] * 4 + [NewJob("sleep")])
        (self.folder / "kill").touch()
        self.start("--prefetch", "9")
        self.assert_only_the_bad_job_is_lost()

    def test_one_expired_lease_does_not_pause_the_worker(self) -> None:
        other = self.client.queue(self.name + "-other")
        other.push("sleep")
        self.queue.push("sleep")
        self.client.ask("POST", f"/v1/queue/nack/{self.name}", {"receipt": self.queue.pop()[0].receipt, "delay": "0s"})
        self.expire(leases=1)
        self.queue.pause()
        self.start("-q", other.name)
        self.begun()
        self.queue.resume()
        # A suspect would wait for the job of the other queue.
        begun = time.monotonic()
        self.begun()
        self.assertLess(time.monotonic() - begun, WAIT_MAX / 2)

    def test_a_suspect_that_postpones_itself_pauses_the_worker_only_once(self) -> None:
        other = self.client.queue(self.name + "-other")
        self.expire(NewJob("postpone"))
        self.start("-q", other.name)
        self.begun()
        other.push("sleep")
        while self.begun()[0] != "sleep":
            pass
        # A suspect would wait for the job of the other queue.
        begun = time.monotonic()
        self.assertEqual([self.begun()[0], self.begun()[0]], ["postpone"] * 2)
        self.assertLess(time.monotonic() - begun, WAIT_MAX / 2)

    def test_a_suspect_that_postpones_itself_leaves_the_isolation_process(self) -> None:
        self.expire(NewJob("postpone", max_attempts=2), leases=1)
        self.start("--threads", "2")
        self.assertNotEqual(self.begun()[1], self.begun()[1])

    def test_other_processes_resume_when_a_suspect_outlasts_its_trial(self) -> None:
        self.expire(NewJob("sleep"))
        self.start("--processes", "2")
        self.begun()
        self.queue.push("text")
        self.assertEqual(self.begun()[0], "text")


class Estates(CrashCase):
    def test_a_job_whose_pop_was_never_read_comes_back_uncounted(self) -> None:
        self.queue.push("text", max_attempts=1)
        proxy = self.proxy(once("/pop/", Fault.HOLD_ANSWER))
        self.start("-e", proxy.address, "--drain")
        self.until(lambda: self.counts() == {"leased": 1})
        os.kill(int(self.jobs("leased")[0]["consumer"].rpartition(":")[2]), signal.SIGKILL)
        self.until(lambda: self.counts() == {"acked": 1})

    def test_jobs_that_were_fetched_ahead_come_back_uncounted(self) -> None:
        self.queue.push_many([NewJob("exit" if at == 20 else "none", max_attempts=1) for at in range(40)])
        self.start("--prefetch", "9", "--drain")
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 39, "dead": 1, "failed": 1})

    def test_the_jobs_of_a_dead_process_are_given_back_after_an_outage(self) -> None:
        self.crowd(1, "kill", max_attempts=1)
        proxy = self.proxy(always("/release/", Fault.REFUSE))
        self.start("-e", proxy.address, "--threads", "2", "--drain")
        self.crash(2)
        # More than one call makes.
        self.until(lambda: proxy.count("/release/") > 20)
        (self.folder / "go").touch()
        proxy.rule = None
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})
