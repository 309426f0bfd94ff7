"""How a call spends its time on attempts."""

from __future__ import annotations

import json
import math
import unittest
from dataclasses import replace

from dsync_client import Error
from dsync_client._clock import TIMEOUT
from dsync_client._request import Headers, Request, Response, post
from dsync_client._retry import Attempt, Attempts, Limits, Silence

PUSH = post("queue/push", "q")


def attempts_of(
    request: Request, *, closed: float = 0, within: float = TIMEOUT, patience: float = 2, latency: float = 0
) -> list[Attempt]:
    """At one address that never answers: it closes so many connections at once, and is frozen afterwards."""
    attempts, now = Attempts(request, Limits(within, patience), 1, 0, 0.0, latency), 0.0
    made: list[Attempt] = []
    try:
        while True:
            made.append(attempt := attempts.next(now))
            is_frozen = len(made) > closed
            now += attempt.pause + (attempt.limit if is_frozen else 0.0)
            attempts.ended(Silence("proxy", "no answer", sent=True, timed_out=is_frozen), now)
    except Error:
        return made


class Pauses(unittest.TestCase):
    def test_an_attempt_that_has_timed_out_is_repeated_at_once(self) -> None:
        self.assertEqual({one.pause for one in attempts_of(PUSH)}, {0.0})

    def test_attempts_that_fail_at_once_back_off(self) -> None:
        pauses = [round(one.pause, 3) for one in attempts_of(PUSH, closed=math.inf)]
        self.assertEqual(pauses[:8], [0.0, 0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0])


class TimeLimits(unittest.TestCase):
    def test_short_attempts_for_a_frozen_node_alternate_with_long_ones_for_a_slow_node(self) -> None:
        limits = [one.limit for one in attempts_of(PUSH)]
        self.assertEqual(limits, [2, 0.5, 0.5, 0.5, 0.5, 2, 4, 1, 1, 1, 1, 1])

    def test_only_a_timeout_makes_attempts_shorter(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(PUSH, closed=6)][:7], [2, 2, 2, 4, 4, 4, 8])

    def test_on_a_slow_line_each_attempt_has_time_for_an_answer(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(PUSH, latency=1.2)][:5], [2, 2, 2, 4, 4])

    def test_attempts_outlast_the_commits_of_slow_disks(self) -> None:
        acquire = post("lock/acquire", "a")
        self.assertEqual(attempts_of(PUSH, latency=2)[0].limit, 3)
        self.assertGreater(attempts_of(acquire, latency=1.5)[0].limit, 6)
        self.assertGreater(max(one.limit for one in attempts_of(acquire, within=15)), 6)

    def test_a_short_limit_is_not_split(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(PUSH, patience=0.75)][:4], [0.75, 0.75, 0.75, 1.5])

    def test_a_short_call_keeps_its_second_whole_attempt(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(PUSH, within=4)], [2, 2])

    def test_a_long_body_keeps_the_time_for_a_longer_attempt(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(replace(PUSH, body=bytes(256 * 1024)))][:4], [3, 3, 3, 5])

    def test_a_wait_that_begins_anew_is_not_repeated_more_often(self) -> None:
        self.assertEqual([one.limit for one in attempts_of(replace(post("lock/convert", "a"), wait=1))][:4], [3, 3, 3, 5])


class Causes(unittest.TestCase):
    def test_a_final_timeout_does_not_hide_what_a_node_has_reported(self) -> None:
        problem = {"code": "unavailable", "detail": "Redis is loading", "retryable": True, "outcome": "none"}
        attempts = Attempts(PUSH, Limits(1), 1, 0, 0.0)
        attempts.next(0.0)
        attempts.ended(Response(503, Headers(""), json.dumps(problem).encode()), 0.6)
        attempts.next(0.6)
        with self.assertRaisesRegex(Error, "^no answer: node: timed out.*Redis is loading"):
            attempts.ended(Silence("node", "timed out", sent=True, timed_out=True), 1.0)
