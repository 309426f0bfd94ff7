"""Whose fault it is when a process of `python -m dsync_client work` dies."""

from __future__ import annotations

import os
import signal

from pool_case import PoolCase
from proxy import Fault, always, once
from support import LEASE, LONG

from dsync_client import Job, NewJob, _notes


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

    def test_a_suspect_lets_the_other_jobs_of_its_process_end(self) -> None:
        self.meet(LEASE)
        self.until(lambda: self.counts() == {"leased": 2})
        (self.folder / "go").touch()
        self.assertNotIn("is to run alone", self.ended(3))
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})

    def test_if_they_take_long_it_runs_beside_them_and_a_crash_is_its_own(self) -> None:
        self.meet(20)
        self.logs("is a dead letter")
        (self.folder / "go").touch()
        self.ended(3)
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})

    def test_a_job_that_always_outlasts_its_trial_fails_at_its_fourth_crash(self) -> None:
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
        self.start("--threads", "4")
        self.until(lambda: self.counts() == {"acked": 3, "dead": 1, "failed": 5})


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
