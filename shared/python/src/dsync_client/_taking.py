"""Taking jobs, so that none is left with a request whose answer nobody has read."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Optional

from ._clock import ms, now
from ._errors import Error, amended
from ._job import Delivery, Job, settle
from ._request import new_id, post
from ._retry import Limits, brief

if TYPE_CHECKING:
    from ._queue import Queue

#: A pop that was repeated tells only what is left of the queue's lease, which may be too little to ask for again.
RENEWAL_MIN = 1.0


class Taking:
    """The pops of one thread. After one with an unknown outcome, the next has the same key, and so finds its jobs."""

    def __init__(
        self,
        queue: Queue,
        most: int,
        lease: Optional[float],
        owner: Optional[str],
        key: Optional[str] = None,
        steady: bool = False,
    ) -> None:
        self._limits = Limits(queue.client.timeout, steady=steady)
        self._queue, self._most, self._lease, self._owner = queue, most, lease, owner or queue.client.owner
        # The key of a pop that may have got jobs.
        self._unanswered = key
        #: Whether the last pop found the queue paused, and so did not wait.
        self.is_paused = False
        #: The receipts that the last pop has acknowledged.
        self.acknowledged: set[str] = set()

    def take(self, wait: float, most: Optional[int] = None, done: Sequence[Job] = ()) -> list[Job]:
        """`most` replaces the number of jobs, unless this repeats a pop. The jobs that are `done` are acknowledged, if the
        node can do that."""
        client = self._queue.client
        if most is not None and self._unanswered is None:
            self._most = most
        try:
            jobs = self._pop(wait, self._limits, done)
            if jobs and jobs[0]._delivery.lease.is_short:
                jobs[0]._delivery.renew(at_least=client.timeout)
        except Error as error:
            if self._unanswered is None:
                raise
            raise amended(error, outcome="unknown", idempotency_key=self._unanswered) from None
        except BaseException:
            self.withdraw()
            raise
        self._unanswered = None
        return [job for job in jobs if not job.lost.is_set()]

    def withdraw(self) -> None:
        """Gives back the jobs that an unanswered pop has got."""
        if self._unanswered is not None:
            limits = brief(self._queue.client.timeout)
            with contextlib.suppress(Error):  # They come back when their lease ends.
                settle(self._queue, "release", self._pop(0, limits), limits)
            self._unanswered = None

    def _pop(self, wait: float, limits: Limits, done: Sequence[Job] = ()) -> list[Job]:
        is_repetition = self._unanswered is not None
        self._unanswered = self._unanswered or new_id()
        lease_ms = None if self._lease is None else ms(self._lease)
        given = {"max": self._most, "wait_ms": ms(wait), "lease_ms": lease_ms, "owner": self._owner}
        request = post("queue/pop", self._queue.name, done=[job.receipt for job in done] or None, **given)
        sent = now()
        try:
            answer = self._queue.client._call(replace(request, key=self._unanswered, wait=wait, optional=("done",)), limits)
        except Error as error:
            if error.outcome == "none" and not is_repetition:
                self._unanswered = None
            raise
        self.acknowledged = {one["receipt"] for one in answer.get("done", ()) if one["result"] == "done"}
        self.is_paused = answer["paused"] is not None
        left = min((item["lease_ms"] / 1000 for item in answer["items"]), default=0.0)
        length = max(left, RENEWAL_MIN) if self._lease is None else self._lease
        delivery = Delivery(self._queue, length, sent, self._owner)
        # How much is left of the lease of an earlier pop is not known, so it is renewed before it is relied on.
        delivery.lease.at_most(sent, 0.0 if is_repetition else left)
        return [Job(self._queue, item, sent, delivery) for item in answer["items"]]
