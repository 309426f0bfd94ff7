"""What a client learns from the time that answers take, by a clock that the test moves."""

from __future__ import annotations

import math
import socket
import unittest
from collections.abc import Mapping
from dataclasses import replace
from typing import Optional
from unittest import mock

from dsync_client._clock import ATTEMPT, TIMEOUT
from dsync_client._nodes import Nodes
from dsync_client._request import Headers, Response, post
from dsync_client._retry import SHORTEST_PART, Limits
from dsync_client._runtime import Threads, run
from dsync_client._settings import Address, addresses
from dsync_client._trust import Trust

#: Seconds until an answer.
FAST, SLOW, NEVER = 0.01, 1.2, math.inf


class Line(Threads):
    """A runtime that is its own connection and clock."""

    sock = None

    def __init__(self) -> None:
        self.now = 0.0
        self.delays: list[float] = []
        self.last_limit = 0.0

    def connection(self, node: Address, trust: Trust) -> Line:
        return self

    async def open(self, timeout: float) -> None:
        pass

    async def ask(self, method: str, target: str, body: Optional[bytes], headers: Mapping[str, str], timeout: float) -> Response:
        delay, self.last_limit = self.delays.pop(0), timeout
        self.now += min(delay, timeout)
        if delay > timeout:
            raise socket.timeout
        return Response(200, Headers("Dsync-Request-Id: 1"), b"{}")

    def close(self) -> None:
        pass


class Latency(unittest.TestCase):
    def setUp(self) -> None:
        self.line = Line()
        self.nodes = Nodes(addresses(["localhost:1"], secure=False), "", Trust(None, None), self.line)

    def call(self, *delays: float, wait: float = 0) -> None:
        """One call, with a delay for each of its attempts."""
        self.line.delays = list(delays)
        with mock.patch("dsync_client._nodes.now", lambda: self.line.now):
            run(self.nodes.call(replace(post("queue/pop", "q"), wait=wait), Limits(TIMEOUT)))

    def limit_after_a_timeout(self) -> float:
        self.call(NEVER, FAST)
        return self.line.last_limit

    def test_two_slow_answers_keep_attempts_long(self) -> None:
        for delay in (FAST, SLOW, SLOW):
            self.call(delay)
        self.assertEqual(self.limit_after_a_timeout(), ATTEMPT)

    def test_one_slow_answer_after_a_fast_one_does_not(self) -> None:
        for delay in (FAST, SLOW):
            self.call(delay)
        self.assertEqual(self.limit_after_a_timeout(), SHORTEST_PART)

    def test_a_wait_does_not_make_the_line_look_slow(self) -> None:
        self.call(FAST)
        for _ in range(2):
            self.call(SLOW, wait=3)
        self.assertEqual(self.limit_after_a_timeout(), SHORTEST_PART)

    def test_only_the_attempt_that_was_answered_counts(self) -> None:
        for _ in range(2):
            self.call(NEVER, FAST)
        self.assertEqual(self.limit_after_a_timeout(), SHORTEST_PART)
