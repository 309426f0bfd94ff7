"""What keeps `python -m dsync_client work` healthy for months, and tells when it is not."""

from __future__ import annotations

import os
import signal
import time

from pool_case import PoolCase
from support import LONG


class Retirements(PoolCase):
    def generations(self, jobs: int) -> list[int]:
        """For each of the next jobs, the position of the first that its process has run."""
        pids = [self.begun()[1] for _ in range(jobs)]
        return [pids.index(pid) for pid in pids]

    def test_a_process_is_replaced_after_so_many_jobs(self) -> None:
        self.queue.push_many(["none"] * 7)
        self.start("--max-jobs-per-process", "3", "--drain")
        self.assertEqual(self.generations(7), [0, 0, 0, 3, 3, 3, 6])
        self.assertEqual((self.ended().count("it has taken 3 jobs"), self.counts()), (2, {"acked": 7}))

    def test_no_job_is_taken_in_vain_for_that(self) -> None:
        self.queue.limit(rate="1/1h", burst=8)
        self.queue.push_many(["none"] * 8)
        self.start("--max-jobs-per-process", "1", "--threads", "4")
        self.until(lambda: self.counts() == {"acked": 8})

    def test_and_at_a_size_of_memory(self) -> None:
        self.queue.push_many(["none", "grow", "none", "none"])
        self.start("--max-memory-per-process", "150MiB", "--drain")
        self.assertEqual(self.generations(4), [0, 0, 2, 2])
        self.assertEqual((self.ended().count("MiB of memory"), self.counts()), (1, {"acked": 4}))

    def test_wrong_values_are_named(self) -> None:
        (self.folder / "data").write_text("x")
        for flag, value, cause in [
            ("--max-memory-per-process", "200000", "such as 500MiB"),
            ("--heartbeat-file", str(self.folder / "no/beat"), "can be written"),
            ("--heartbeat-file", str(self.folder / "data"), "would remove it"),
        ]:
            self.start(flag, value)
            self.assertIn(cause, self.ended(2))


class Liveness(PoolCase):
    def test_the_heartbeat_stands_still_while_a_process_does(self) -> None:
        file = self.folder / "beat"
        self.queue.push("none")
        self.start("--heartbeat-file", str(file), "--processes", "2")
        _, pid = self.begun()
        self.until(file.exists)
        os.kill(pid, signal.SIGSTOP)
        try:
            stopped = time.time()
            self.until(lambda: file.stat().st_ctime > stopped + 2)
            self.assertLess(file.stat().st_mtime, stopped + 1)
        finally:
            os.kill(pid, signal.SIGCONT)
        self.until(lambda: file.stat().st_mtime > stopped + 2)
        self.pool.terminate()
        self.ended()
        self.assertFalse(file.exists())

    def test_it_goes_on_while_the_last_job_of_a_stop_ends(self) -> None:
        file = self.folder / "beat"
        self.queue.push("sleep")
        self.start("--heartbeat-file", str(file), "--processes", "2")
        self.begun()
        self.until(file.exists)
        self.pool.terminate()
        # The idle process ends with its pop.
        later = time.time() + 5
        self.until(lambda: file.stat().st_mtime > later)


class Deployments(PoolCase):
    def break_code(self) -> None:
        self.queue.push("none")
        self.start()
        _, pid = self.begun()
        (self.folder / "broken").touch()
        os.kill(pid, signal.SIGTERM)
        self.logs("half of a release")

    def test_a_worker_whose_processes_cannot_start_any_more_ends_and_says_why(self) -> None:
        self.break_code()
        self.assertIn("its processes cannot start", self.ended(1))

    def test_it_outlasts_code_that_is_broken_for_a_moment(self) -> None:
        self.break_code()
        (self.folder / "broken").unlink()
        self.queue.push("text")
        self.assertEqual(self.begun()[0], "text")


class Aborts(PoolCase):
    def test_a_process_that_has_done_a_job_has_started(self) -> None:
        self.start()
        for _ in range(7):
            self.queue.push("abort")
            self.logs("has ended with code 1")
        self.queue.push("text", id="last")
        self.assertEqual(self.queue.result("last", wait=LONG), "é".encode())
