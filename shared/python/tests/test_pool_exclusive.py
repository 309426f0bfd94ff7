"""`python -m dsync_client work` with a module that allows only one process, or that needs all jobs in one."""

from __future__ import annotations

import os
import signal

from pool_case import PoolCase
from support import LEASE, LONG

from dsync_client import NewJob, _notes

FALLBACK = "an extra process cannot start"


class ExclusiveCase(PoolCase):
    def setUp(self) -> None:
        super().setUp()
        self.other = self.client.queue(self.name + "-other")
        self.go = self.folder / "go"

    def start_exclusive(self, *flags: str, blocked_after: float = LEASE) -> None:
        """Shortens the supervisor's waits, which would take up most of each test."""
        setup = "from dsync_client._pool import place, supervisor\n"
        setup += f"place.PAUSE_MAX, supervisor.FALSE_STARTS_MAX, supervisor.BLOCKED_AFTER = 0.1, 2, {blocked_after}"
        self.start(*flags, function="exclusive_jobs:handle", setup=setup)

    def crash_two_jobs(self) -> None:
        """Expects a worker with two threads. Only one of the jobs is guilty."""
        self.queue.push(str(self.go), max_attempts=1)
        self.queue.push(str(self.folder / "kill"), id="bad", headers={"then": "kill"}, max_attempts=1)
        self.begun()
        self.begun()
        (self.folder / "kill").touch()
        self.logs("is to run alone")
        self.go.touch()
        self.until(lambda: self.counts() == {"acked": 1, "dead": 1, "failed": 1})
        self.assertEqual([job["id"] for job in self.jobs("dead")], ["bad"])


class Queues(ExclusiveCase):
    def test_a_drain_serves_all_queues_even_if_one_process_fails_before_the_other_has_loaded(self) -> None:
        self.queue.push(f"push:{self.other.name}:push:{self.name}:text")
        (self.folder / "slow").touch()
        self.start_exclusive("-q", self.other.name, "--drain")
        self.logs("during startup")
        (self.folder / "slow").unlink()
        self.assertIn(FALLBACK, self.ended())
        self.assertEqual((self.counts(), self.other.stats()["totals"]["acked"]), ({"acked": 2}, 1))

    def test_the_first_process_takes_over_a_queue_while_it_runs_a_job_and_so_does_its_successor(self) -> None:
        for queue in (self.queue, self.other):
            queue.push(str(self.go))
        self.start_exclusive("-q", self.other.name)
        _, first = self.begun()
        self.assertEqual(self.begun()[1], first)
        os.kill(first, signal.SIGTERM)
        self.go.touch()
        for queue in (self.queue, self.other):
            queue.push("text", id="next")
            self.assertEqual(queue.result("next", wait=LONG), "é".encode())

    def test_an_import_that_waits_for_the_lock_is_given_up(self) -> None:
        for queue in (self.queue, self.other):
            queue.push("text")
        (self.folder / "blocking").touch()
        self.start_exclusive("-q", self.other.name, "--drain", blocked_after=0.1)
        self.assertEqual(self.begun()[1], self.begun()[1])
        self.ended()

    def test_the_heartbeat_does_not_wait_for_an_import_that_is_blocked(self) -> None:
        (self.folder / "blocking").touch()
        heartbeat = self.folder / "heartbeat"
        self.start_exclusive("-q", self.other.name, "--heartbeat-file", str(heartbeat), blocked_after=3600)
        self.until(heartbeat.exists)


class Replacements(ExclusiveCase):
    def test_a_successor_that_cannot_start_waits_for_its_predecessor(self) -> None:
        self.queue.push(str(self.go))
        self.start_exclusive("--threads", "2", "--max-jobs-per-process", "1", "--drain")
        self.logs(FALLBACK)
        self.queue.push("text")
        self.go.touch()
        self.ended()
        self.assertEqual(self.counts(), {"acked": 2})

    def test_suspects_run_although_no_isolation_process_can_start(self) -> None:
        self.start_exclusive("--threads", "2")
        self.crash_two_jobs()


class BrokenModules(ExclusiveCase):
    def test_a_module_that_never_loads_gets_one_try_per_process(self) -> None:
        (self.folder / "broken").touch()
        self.start("-q", self.other.name, "--drain")
        log = self.ended(1)
        self.assertEqual((log.count("during startup"), FALLBACK in log), (2, False))

    def test_a_module_that_breaks_later_is_not_mistaken_for_an_exclusive_one(self) -> None:
        for queue in (self.queue, self.other):
            queue.push("text")
        self.start("-q", self.other.name, setup="from dsync_client._pool import supervisor; supervisor.FALSE_STARTS_MAX = 2")
        self.begun()
        _, pid = self.begun()
        (self.folder / "broken").touch()
        os.kill(pid, signal.SIGTERM)
        self.assertNotIn(FALLBACK, self.ended(1))

    def test_processes_that_were_asked_for_must_start(self) -> None:
        self.start_exclusive("--processes", "2")
        self.assertNotIn(FALLBACK, self.ended(1))


class OneProcess(ExclusiveCase):
    def test_queues_share_the_process_and_do_not_wait_for_each_other(self) -> None:
        self.queue.push(str(self.go))
        self.other.push(str(self.go))
        self.start("--one-process", "-q", self.other.name, "--drain")
        self.assertEqual(self.begun()[1], self.begun()[1])
        self.go.touch()
        self.ended()

    def test_a_crash_starts_no_second_process(self) -> None:
        self.start_exclusive("--one-process", "--threads", "2")
        self.crash_two_jobs()
        self.pool.terminate()
        self.assertNotIn("during startup", self.ended())

    def test_a_suspect_that_cannot_wait_for_a_long_job_is_blamed_for_the_next_crash(self) -> None:
        # A suspect waits for a tenth of its time limit.
        self.queue.push("kill", id="bad", headers={"then": "kill"}, max_attempts=1, time_limit=20)
        [bad] = self.queue.pop(lease=LEASE)
        self.queue.push(str(self.go), max_attempts=1)
        self.start("--one-process", "--threads", "2", "--drain")
        self.begun()
        self.client.ask("POST", f"/v1/queue/release/{self.name}", {"receipt": bad.receipt, "reason": _notes.crash("signal 9", 2)})
        self.logs("has ended with signal 9")
        self.go.touch()
        self.assertNotIn(f"job bad of {self.name} is to run alone", self.ended(3))
        self.assertEqual(self.counts(), {"acked": 1, "dead": 1, "failed": 1})

    def test_an_overdue_job_does_not_stall_the_queues_until_the_other_jobs_have_finished(self) -> None:
        self.other.push("sleep")
        self.start_exclusive("--one-process", "-q", self.other.name)
        self.begun()
        self.queue.push_many([NewJob("sleep", time_limit=0.5, max_attempts=1), "text"])
        self.until(lambda: self.counts() == {"acked": 1, "dead": 1, "failed": 1})

    def test_it_contradicts_several_processes(self) -> None:
        self.start("--one-process", "--processes", "2")
        self.assertIn("not allowed with", self.ended(2))
