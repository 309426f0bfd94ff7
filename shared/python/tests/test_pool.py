"""`python -m dsync_client work`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from support import LEASE, LONG, NODES, Case, aside


class PoolCase(Case):
    def start(self, *flags: str, function: str = "pool_jobs:handle") -> None:
        command = [sys.executable, "-B", "-m", "dsync_client", "work", function, "-q", self.name, "-e", NODES[0]]
        pipe = subprocess.PIPE
        self.pool = subprocess.Popen([*command, "--lease", str(LEASE), *flags], stdout=pipe, stderr=pipe, start_new_session=True)
        self.addCleanup(_end, self.pool)

    def begun(self) -> tuple[str, int]:
        """The payload of the next job that begins, and its process."""
        assert self.pool.stdout
        text, pid = aside(self.pool.stdout.readline).result(LONG).decode().split()
        return text, int(pid)

    def ended(self, code: int = 0) -> str:
        """Waits for all its processes, and gives their log."""
        log = self.pool.communicate(timeout=LONG)[1].decode()
        self.assertEqual(self.pool.returncode, code, log)
        return log


def _end(pool: subprocess.Popen[bytes]) -> None:
    with pool:
        for number in (signal.SIGINT, signal.SIGTERM):
            pool.send_signal(number)


class Outcomes(PoolCase):
    def test_what_the_function_returns_is_the_result(self) -> None:
        kept = {"text": "é".encode(), "bytes": b"\xff", "json": b'{"a":[1]}', "zero": b"0", "none": None}
        kept.update(odd=None, large=None)
        for text in kept:
            self.queue.push(text, id=text)
        self.start("--drain", "--threads", "2", "--processes", "2")
        self.assertEqual(self.ended().count("is not kept"), 2)
        self.assertEqual({text: self.queue.result(text, wait=0) for text in kept}, kept)

    def test_retry_and_reject_in_several_queues(self) -> None:
        other = self.client.queue(self.name + "-other")
        self.queue.push("retry", id="a")
        other.push("reject", id="a")
        self.start("--drain", "-q", other.name)
        self.assertNotIn("Traceback", self.ended())
        again, never = self.queue.job("a"), other.job("a")
        assert again and never and again.due_in
        self.assertEqual((again.errors, again.due_in > 3000, never.state, never.errors), (("later",), True, "dead", ("never",)))

    def test_mistakes_end_it_with_their_cause(self) -> None:
        self.queue.push("a")
        for function, code, cause in [
            ("pool_jobs.py", 2, "is not MODULE:FUNCTION"),
            ("missing:handle", 1, "No module named 'missing'"),
            ("pool_jobs:missing", 1, "no attribute 'missing'"),
            ("pool_jobs:RESULTS", 1, "needs a function"),
            ("pool_jobs:generate", 1, "a generator cannot handle jobs"),
        ]:
            self.start(function=function)
            self.assertIn(cause, self.ended(code))
        self.assertEqual(self.counts(), {"ready": 1})


class Replacements(PoolCase):
    def test_a_process_that_ends_is_replaced(self) -> None:
        self.queue.push_many(["exit", "a", "b"])
        self.start("--drain")
        pids = [self.begun()[1] for _ in range(3)]
        self.assertEqual([pids.index(pid) for pid in pids], [0, 1, 1])
        self.assertIn(f"process {pids[0]} has ended with code 0", self.ended())

    def test_at_a_time_limit_the_process_ends_and_its_other_jobs_lose_no_attempt(self) -> None:
        self.queue.push("sleep", id="other", priority=9)
        self.start("--threads", "3")
        _, first = self.begun()
        self.queue.push("sleep", id="slow", time_limit=2, max_attempts=1)
        self.assertEqual(self.begun()[1], first)
        self.assertNotEqual(self.begun()[1], first)
        self.assertRaises(ProcessLookupError, os.kill, first, 0)
        slow, other = self.queue.job("slow"), self.queue.job("other")
        assert slow and other
        self.assertEqual((slow.errors, other.state, other.attempts), (("the time limit of 2000 ms was exceeded",), "leased", 1))


class Hanging(PoolCase):
    def test_a_process_that_cannot_end_by_itself_is_killed(self) -> None:
        self.queue.push_many(["spin", "next"])
        self.start("--time-limit", "500ms", "--drain")
        self.assertIn("is killed", self.ended())
        self.assertEqual(self.counts(), {"leased": 1, "acked": 1})


class Stops(PoolCase):
    def test_a_job_that_is_cut_short_leaves_no_program_and_no_lock_behind(self) -> None:
        self.queue.push("program", id=self.name)
        self.start("--stop-timeout", "0.5")
        self.assertEqual([self.begun()[0], self.begun()[0], len(self.client.holders(self.name))], ["program", "program", 1])
        os.killpg(self.pool.pid, signal.SIGINT)
        self.ended()
        self.assertEqual((self.counts(), self.client.holders(self.name)), ({"ready": 1}, []))

    def test_a_coroutine_that_is_cut_short_cleans_up(self) -> None:
        self.queue.push("await")
        self.start("--stop-timeout", "0")
        self.assertEqual([self.begun()[0], self.begun()[0]], ["await", "awaiting"])
        self.pool.terminate()
        self.assertEqual(self.begun()[0], "cleaned")
        self.assertNotIn("Traceback", self.ended())
        self.assertEqual(self.counts(), {"ready": 1})

    def test_one_signal_to_all_processes_lets_jobs_finish(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.queue.push_many([f"{folder.name}/go", "left"])
        self.start()
        os.kill(self.begun()[1], signal.SIGTERM)
        self.pool.terminate()
        assert self.pool.stderr
        self.until(lambda: self.pool.stderr and b"stopping" in self.pool.stderr.readline())
        Path(folder.name, "go").touch()
        self.ended()
        self.assertEqual(self.counts(), {"acked": 1, "ready": 1})

    def test_jobs_go_back_after_the_timeout_at_a_second_signal_and_without_a_supervisor(self) -> None:
        self.queue.push("sleep")
        for flags, signals, code in [
            (["--stop-timeout", "0.2"], [signal.SIGTERM], 0),
            ([], [signal.SIGINT, signal.SIGTERM], 143),
            (["--stop-timeout", "0"], [signal.SIGKILL], -9),
        ]:
            self.start("--threads", "2", *flags)
            self.begun()
            for number in signals:
                self.pool.send_signal(number)
            self.ended(code)
            self.assertEqual(self.counts(), {"ready": 1})
