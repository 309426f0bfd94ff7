"""How a call spends its time on attempts."""

from __future__ import annotations

import unittest

from dsync_client import Error
from dsync_client._clock import TIMEOUT
from dsync_client._request import post
from dsync_client._retry import Attempt, Attempts, Limits, Silence


def attempts_of_a_push(*, is_frozen: bool) -> list[Attempt]:
    """At one address that never answers: it is frozen, or closes each connection at once."""
    attempts, made, now = Attempts(post("queue/push", "q"), Limits(TIMEOUT), 1, 0, 0.0), [], 0.0
    try:
        while True:
            made.append(attempt := attempts.next(now))
            now += attempt.pause + (attempt.limit if is_frozen else 0.0)
            attempts.ended(Silence("proxy", "no answer", sent=True), now)
    except Error:
        return made


class Pauses(unittest.TestCase):
    def test_an_attempt_that_has_timed_out_is_repeated_at_once(self) -> None:
        self.assertEqual([one.pause for one in attempts_of_a_push(is_frozen=True)], [0.0] * 6)

    def test_attempts_that_fail_at_once_back_off(self) -> None:
        pauses = [round(one.pause, 3) for one in attempts_of_a_push(is_frozen=False)]
        self.assertEqual(pauses[:8], [0.0, 0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0])
