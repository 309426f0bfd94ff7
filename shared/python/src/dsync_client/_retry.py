"""When a request is repeated, where, and what its failure then means. Nothing here does I/O or reads a clock."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, Optional, Union

from . import _errors
from ._clock import ATTEMPT, CLEAN_UP, POLL, ms
from ._known import known_for
from ._request import Answer, Request

#: A long body gets a second more for this many bytes.
SLOW_LINE = 256 * 1024
#: A round has at least this many attempts: one address may be that of a load balancer with several nodes.
ROUND = 3
#: Refusals that may pass, but not within the time of a call.
FULL = ("queue_full", "memory_full")
#: A proxy that answers so finds the request too large, and will again.
TOO_LARGE = (413, 414, 431)
#: Routes whose repetition needs to wait only for what is left.
POLLS = (("queue", "pop"), ("lock", "ticket"))


@dataclass(frozen=True)
class Limits:
    #: The time limit of the call, beside the wait.
    within: float
    #: How long a node may be silent at first, beside the wait.
    attempt: float = ATTEMPT
    #: Whether a request that may have had an effect is repeated, as long as the nodes know it.
    repeat: bool = True
    #: Whether it goes on while every node refuses connections: a lease or a place in line is at stake.
    persist: bool = False
    #: Whether any answer that is not a node's counts as a node that does not serve; so it does with `persist`. Otherwise
    #: only 502 to 504 do, so that a wrong address is told at once.
    steady: bool = False


def brief(timeout: float) -> Limits:
    """For cleaning up after an interruption."""
    return Limits(min(CLEAN_UP, timeout), attempt=1.0, steady=True)


class Silence(NamedTuple):
    """Why an attempt got no answer."""

    node: str
    why: str
    #: Whether the request may have arrived.
    sent: bool = False
    #: Nothing listens there.
    refused: bool = False
    #: TLS failed, and will again.
    untrusted: bool = False


class Attempt(NamedTuple):
    #: The position of the node.
    node: int
    request: Request
    #: How long to pause before it.
    pause: float
    #: The time limit for connecting, and for the probe.
    connect: float
    #: The time limit for the answer.
    limit: float
    #: It must not be sent after this time.
    latest: float
    #: Silence would be expensive, so the node first has to show that it is alive.
    probe: bool
    #: A node that says in the probe that it is not ready is left for another.
    choosy: bool


class Attempts:
    """The attempts of one call. Ask for the `next`, make it, and tell the result to `ended`, until that returns the answer."""

    def __init__(self, request: Request, limits: Limits, nodes: int, first: int, now: float) -> None:
        self._request, self._limits, self._nodes, self._first = request, limits, nodes, first
        self._known = known_for(request) if limits.repeat or request.method == "GET" else 0.0
        self._waited, self._until = now + request.wait, now + request.wait + limits.within
        self._patience = limits.attempt if nodes == 1 else min(limits.attempt, limits.within / 2)
        self._made, self._begun, self._pause = 0, now, 0.0
        self._silent: dict[int, Silence] = {}
        # When the nodes may have forgotten the first attempt that may have had an effect.
        self._forgotten = math.inf
        self._uncertain = False
        #: Optional parameters that a node did not know.
        self.unknown: list[str] = []

    def next(self, now: float) -> Attempt:
        self._begun = now + self._pause
        request = self._request
        if self._made and request.route in POLLS and "wait_ms" in request.parameters:
            wait = max(0.0, self._waited - self._begun)
            request = replace(request, wait=wait, parameters={**request.parameters, "wait_ms": ms(wait)})
        left = max(0.1, self._until - self._begun - request.wait)
        # A slow node or line needs more time than others.
        rounds = min(self._made // max(self._nodes, ROUND), 2)
        short = min(left, self._patience * 2**rounds)
        limit = min(left, short + len(request.body or b"") / SLOW_LINE) if self._known else left
        probe = not self._known or request.wait + self._limits.attempt > 2 * (POLL + ATTEMPT)
        latest = self._forgotten - request.wait
        choosy = self._made < self._nodes - 1
        return Attempt(self._node, request, self._pause, short, limit + request.wait, latest, probe, choosy)

    def ended(self, result: Union[Answer, Silence], now: float) -> Optional[Answer]:
        """The answer, or None if another attempt follows. Raises the error of the call if none does."""
        if isinstance(result, Silence):
            self._silent[self._node] = result
            status, problem = 0, self._unanswered(result)
        elif (self._limits.steady or self._limits.persist) and result.status not in TOO_LARGE and result._is_foreign:
            self._silent.pop(self._node, None)
            status, problem = result.status, {**result.problem, "code": "unavailable", "retryable": True}
        elif result.status < 300 or result.status == 304:
            return result
        else:
            self._silent.pop(self._node, None)
            status, problem = result.status, result.problem
            if status == 400 and self._drop_unknown(str(problem.get("detail"))):
                self._pause = 0.0
                return None
        if problem.get("outcome") != "none" and not self._uncertain:
            self._uncertain, self._forgotten = True, self._begun + self._known
            self._until = min(self._until, self._forgotten)
        self._made += 1
        rounds, within_round = divmod(self._made, self._nodes)
        self._pause = 0.0 if within_round else min(0.025 * 2 ** min(rounds, 6), 1.0, self._limits.within / 10)
        if self._is_final(problem) or now + self._pause >= self._until:
            # That this attempt had no effect says nothing about an earlier one.
            outcome = "unknown" if self._uncertain and problem.get("outcome") != "done" else problem.get("outcome")
            raise _errors.of(status, {**problem, "outcome": outcome, "idempotency_key": self._request.key})
        return None

    @property
    def _node(self) -> int:
        return (self._first + self._made) % self._nodes

    def _is_final(self, problem: dict[str, Any]) -> bool:
        if not problem.get("retryable") or problem.get("code") in FULL or problem.get("outcome") == "done":
            return True
        return self._is_hopeless() and not self._limits.persist

    def _is_hopeless(self) -> bool:
        return len(self._silent) == self._nodes and all(one.refused or one.untrusted for one in self._silent.values())

    def _drop_unknown(self, detail: str) -> bool:
        for name in self._request.optional:
            if name in self._request.parameters and detail.startswith(f'unknown parameter "{name}"'):
                self._request = self._request.without(name)
                self.unknown.append(name)
                return True
        return False

    def _unanswered(self, last: Silence) -> dict[str, Any]:
        each = "; ".join(f"{one.node}: {one.why}" for one in self._silent.values())
        if self._is_hopeless() and any(one.untrusted for one in self._silent.values()):
            hint = "`dsctl ca` prints the certificates for `ca`; nodes without a secret speak http"
            return {**_errors.local("untrusted", f"no secure connection: {each}"), "hint": hint}
        outcome = "unknown" if last.sent else "none"
        return {"detail": f"no answer: {each}", "retryable": True, "code": "unavailable", "outcome": outcome}
