"""A job in the main thread of `python -m dsync_client work` gets an exception before it is killed at its time limit."""

from __future__ import annotations

from pool_case import PoolCase
from support import LONG

from dsync_client import NewJob


class Interruptions(PoolCase):
    def run_overdue_job(self, payload: str) -> tuple[list[str], str]:
        """Returns what the job and its successor in the queue have printed, and the job's error."""
        self.queue.push_many([NewJob(payload, max_attempts=1, time_limit=0.5), "text"])
        self.start("--drain")
        # The output ends only when the programs that the job has started are gone too.
        output, log = self.pool.communicate(timeout=LONG)
        self.assertEqual((self.pool.returncode, self.counts()), (82, {"dead": 1, "failed": 1, "acked": 1}), log)
        [error] = self.jobs("dead")[0]["errors"]
        self.assertTrue(error.startswith("the time limit of 500 ms was exceeded\n"), error)
        return [line.split()[0] for line in output.decode().splitlines()], error

    def test_it_cleans_up_and_its_error_says_where_it_hung(self) -> None:
        printed, error = self.run_overdue_job("hang-in-library")
        self.assertEqual(printed, ["hang-in-library", "cleaned", "text"])
        self.assertIn("in _hang_in_library\n    copy.deepcopy(", error)
        self.assertTrue(error.endswith("time.sleep(600)"), error)

    def test_it_is_killed_if_it_ignores_the_exception(self) -> None:
        printed, error = self.run_overdue_job("ignore-limit")
        self.assertEqual(printed, ["ignore-limit", "ignored", "text"])
        self.assertIn("in _ignore_limit", error)

    def test_returning_after_the_exception_is_no_success(self) -> None:
        self.assertEqual(self.run_overdue_job("return-at-limit")[0], ["return-at-limit", "ignored", "text"])

    def test_a_coroutine_that_blocks_its_loop_cleans_up_too(self) -> None:
        self.assertEqual(self.run_overdue_job("block-loop")[0], ["block-loop", "cleaned", "text"])
