"""`python -m dsync_client work`."""

from __future__ import annotations

import os
import re
import signal

from pool_case import PoolCase

from dsync_client import NewJob, ResultNotKept


class Outcomes(PoolCase):
    def test_what_the_function_returns_is_the_result(self) -> None:
        kept = {"text": "é".encode(), "bytes": b"\xff", "json": b'{"a":[1]}', "zero": b"0", "none": None}
        for text in (*kept, "odd", "large"):
            self.queue.push(text, id=text)
        self.start("--drain", "--threads", "2", "--processes", "2")
        self.assertEqual(self.ended().count("is not kept"), 2)
        self.assertEqual({text: self.queue.result(text, wait=0) for text in kept}, kept)
        for text in ("odd", "large"):
            self.assertRaises(ResultNotKept, self.queue.result, text, wait=0)

    def test_a_drain_fails_only_while_a_job_awaits_a_retry(self) -> None:
        self.queue.push_many([NewJob("flaky", backoff=0)] * 10)
        self.start("--drain", "--processes", "2")
        self.ended()
        self.queue.push("retry")
        self.start("--drain")
        self.assertIn("jobs have failed: 1 will be retried", self.ended(75))

    def test_retry_and_reject_in_several_queues(self) -> None:
        other = self.client.queue(self.name + "-other")
        self.queue.push("retry", id="a")
        other.push("reject", id="a")
        self.start("--drain", "-q", other.name)
        self.assertNotIn("Traceback", self.ended(82))
        again, never = self.queue.job("a"), other.job("a")
        assert again and never and again.due_in
        self.assertEqual((again.errors, again.due_in > 3000, never.state, never.errors), (("later",), True, "dead", ("never",)))

    def test_each_end_has_a_line_and_no_exception_of_a_job_stops_the_worker(self) -> None:
        self.queue.push_many([NewJob("interrupt", id="a", max_attempts=1), NewJob("text", id="b")])
        self.start("--drain")
        log = self.ended(82)
        self.assertEqual(re.findall(r"job (\w) of \w+ is ([\w ]+) after", log), [("a", "a dead letter"), ("b", "done")])

    def test_a_drain_follows_jobs_from_queue_to_queue(self) -> None:
        other = self.name + "-other"
        self.queue.push(f"push:{other}:push:{self.name}:push:{other}:text")
        self.start("--drain", "-q", other, "--threads", "2", "--processes", "2")
        self.ended()
        self.assertEqual((self.counts(), self.client.queue(other).stats()["totals"]["acked"]), ({"acked": 2}, 2))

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
        self.queue.push_many([NewJob("exit", max_attempts=1), "a", "b"])
        self.start("--drain")
        pids = [self.begun()[1] for _ in range(3)]
        self.assertEqual([pids.index(pid) for pid in pids], [0, 1, 1])
        self.assertIn(f"process {pids[0]} has ended with code 0", self.ended(3))


class Hanging(PoolCase):
    def test_a_process_that_cannot_end_by_itself_is_killed(self) -> None:
        self.queue.push_many([NewJob("spin", max_attempts=1), "next"])
        self.start("--time-limit", "500ms", "--drain")
        self.assertIn("is a dead letter: the time limit was exceeded", self.ended(3))
        self.assertEqual(self.counts(), {"dead": 1, "failed": 1, "acked": 1})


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
        self.queue.push("left")
        for acked, number in enumerate((signal.SIGTERM, signal.SIGHUP), 1):
            go = self.folder / number.name
            self.queue.push(str(go), priority=9)
            self.start()
            os.kill(self.begun()[1], number)
            self.pool.send_signal(number)
            self.pool.send_signal(signal.SIGHUP)
            self.logs("stopping")
            self.pool.send_signal(signal.SIGHUP)
            go.touch()
            self.ended()
            self.assertEqual(self.counts(), {"acked": acked, "ready": 1})

    def test_a_signal_that_a_job_causes_does_not_cut_it_short(self) -> None:
        self.queue.push("term")
        self.start("--stop-timeout", "0", "--drain")
        self.ended()
        self.assertEqual(self.counts(), {"acked": 1})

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
