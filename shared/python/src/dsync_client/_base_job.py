"""Jobs that were taken, for both clients: their leases, and what became of them."""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import math
import threading
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Optional

from . import _batch
from ._clock import CLEAN_UP, Duration, delay_ms, ms, now
from ._errors import Error, JobCancelled, JobLost, JobTimedOut, local, log
from ._lease import Lease, Lost, Renewal
from ._new_job import JobPayload, encoded
from ._request import get, post, printable
from ._retry import Limits, brief
from ._runtime import run
from ._signals import is_stop
from ._verdicts import Reject, Retry

if TYPE_CHECKING:
    from ._queue_calls import AnyQueue

#: Receipts in one request.
RECEIPTS_MAX = 1000
#: Bytes of a report of progress.
PROGRESS_MAX = 1024


class Delivery:
    """The jobs of one pop. They are renewed together, so that those which wait for their turn are not lost."""

    def __init__(self, queue: AnyQueue, length: float, sent: float, owner: Optional[str] = None) -> None:
        self._queue, self._owner = queue, owner
        self.lease: Lease = Lease(length, sent, length)
        # A job that was dropped is not renewed.
        self.jobs: list[weakref.ref[BaseJob]] = []
        self._guard = threading.Lock()
        self._keepers = 0
        self._renewal: Optional[Renewal] = None

    def keep(self) -> None:
        """Renews the jobs until `let_go` was called as often as this."""
        with self._guard:
            self._keepers += 1
            self._renewal = self._renewal or Renewal(self._queue.client._runtime, self.lease, self.renew, self._lose)

    def let_go(self) -> None:
        with self._guard:
            self._keepers -= 1
        self.rest()

    def rest(self) -> None:
        """Ends the renewal if nothing needs it."""
        with self._guard:
            if self._renewal and not (self._keepers and any(_is_open(one()) for one in reversed(self.jobs))):
                self._renewal.stop()
                self._renewal = None

    async def renew(self, at_least: float = 0.1) -> None:
        sent, jobs = now(), self._open()
        try:
            await tell(self._queue, "extend", jobs, self.lease.limits(at_least), lease_ms=ms(self.lease.length))
        except Error as error:
            # A repeated extension is as good as the first, so a refusal is final whatever became of earlier attempts.
            if not isinstance(error, JobLost):
                raise
            for at in error.undone:
                if jobs[at]._verdict is None:
                    jobs[at]._refuse()
        self.lease.renewed(sent, self.lease.length)
        self.rest()

    async def confirm(self, id: str, attempt: int) -> None:
        """Raises `Error` unless the nodes say that the job is still on this delivery. It does not renew it."""
        client = self._queue.client
        job = await client._call(get("queue/peek", self._queue.name, id=id), Limits(client.timeout, steady=True))
        if job["state"] != "leased" or job["attempts"] != attempt or self._owner not in (None, job["consumer"]):
            raise JobLost(409, local("stale_receipt", f"the lease of job {id} of {self._queue.name} is over"))

    def _open(self) -> list[BaseJob]:
        return [job for job in (one() for one in self.jobs) if job and _is_open(job)]

    def _lose(self, _: Optional[Error]) -> None:
        with self._guard:
            self._renewal = None
        for job in self._open():
            job._lost.set()


class BaseJob:
    def __init__(self, queue: AnyQueue, item: Mapping[str, Any], sent: float, delivery: Optional[Delivery] = None) -> None:
        self.id: str = item["id"]
        self.receipt: str = item["receipt"]
        #: The fencing token: larger than that of every earlier delivery of this job.
        self.token: int = int(self.receipt.rpartition(":")[2])
        self.payload: bytes = _batch.bytes_in(item, "payload")
        #: Number of this delivery, from 1.
        self.attempt: int = item["attempt"]
        #: Deliveries before it becomes a dead letter; 0: no limit.
        self.max_attempts: int = item.get("max_attempts", 0)
        self.priority: int = item.get("priority", 0)
        self.headers: dict[str, str] = item["headers"]
        #: Why the previous delivery failed.
        self.last_error: Optional[str] = item.get("last_error")
        #: Seconds from its push to this delivery.
        self.age: float = item.get("age_ms", 0) / 1000
        self.lease: float = item["lease_ms"] / 1000
        self.group: Optional[str] = self.headers.get("dsync-group")
        limit = self.headers.get("dsync-timeout-ms", "")
        #: Seconds after which this delivery has failed.
        self.time_limit: Optional[float] = int(limit) / 1000 if limit.isdecimal() and int(limit) else None
        self._queue, self._delivery = queue, delivery or Delivery(queue, self.lease, sent)
        self._delivery.jobs.append(weakref.ref(self))
        self._lost = Lost(self._delivery.lease, functools.partial(_confirm, self._delivery, self.id, self.attempt))
        self._lost.deadline = now() + (self.time_limit or math.inf)
        # What became of it, from when that is known here; and whether the queue has heard it.
        self._verdict: Optional[tuple[str, dict[str, Any]]] = None
        self._settled = False
        # The nodes have refused to go on with it, and were not yet asked why; and what they have said.
        self._is_unexplained = False
        self._cause: Optional[type[JobLost]] = None
        # Takes over the acknowledgement at the end of its block.
        self._on_success: Optional[Callable[[Any], None]] = None

    @property
    def text(self) -> str:
        """The payload as text."""
        return self.payload.decode()

    def json(self) -> Any:
        """The payload, read as JSON."""
        return json.loads(self.payload)

    @property
    def cancelled(self) -> bool:
        """Whether a renewal or a report of progress has found it cancelled."""
        return self._why_stopped() is JobCancelled

    @property
    def timed_out(self) -> bool:
        """Whether its time limit has passed."""
        return self._why_stopped() is JobTimedOut

    def __repr__(self) -> str:
        return f"<Job {self.id!r} of {self._queue.name!r}, attempt {self.attempt}>"

    async def _check(self) -> None:
        """Raises `JobLost` if `lost` is set: `JobCancelled` or `JobTimedOut` if that is the cause. Until then, only a forked
        child asks the nodes."""
        if self._lost.is_set():
            await self._explain()
            raise self._loss()

    async def _progress(self, text: str) -> None:
        """Tells how far the work is; the first 1 KiB is kept. Raises as `check` does, by what the nodes know now."""
        _check_process(self)
        start = error_text(text).encode()[:PROGRESS_MAX].decode(errors="ignore")
        try:
            await self._queue.client._call(post("queue/progress", self._queue.name, receipt=self.receipt, text=start))
        except JobLost:
            if not self._settled:
                self._refuse()
            await self._explain()
            raise self._loss() from None

    async def _ack(self, result: Optional[JobPayload] = None) -> None:
        """It is done. A result of up to 64 KiB is kept for the producer."""
        data = None if result is None else base64.b64encode(encoded(result)).decode()
        await settle(self._queue, "ack", [self], result_base64=data)

    async def _nack(self, error: str = "", delay: Optional[Duration] = None) -> None:
        """It failed, and is tried again after its backoff, or after `delay`."""
        await settle(self._queue, "nack", [self], error=error_text(error), delay_ms=delay_ms(delay))

    async def _reject(self, error: str = "") -> None:
        """It failed for good, and goes to the dead letters."""
        await settle(self._queue, "reject", [self], error=error_text(error))

    async def _release(self) -> None:
        """It goes back to the queue, as if it had not been taken."""
        await settle(self._queue, "release", [self])

    async def _enter(self) -> None:
        delivery = self._delivery
        _check_process(self)
        if delivery.lease.is_short:
            await delivery.renew(at_least=self._queue.client.timeout)
        await self._heed_stop()
        await self._check()
        delivery.keep()

    async def _exit(self, error: Optional[BaseException]) -> None:
        if not self._delivery.lease.is_own:
            # A forked child leaves its parent's block.
            return
        try:
            await self._conclude(error)
        except Error as failure:
            if error is None:
                raise
            # What went wrong in the block says more. The job comes back when its lease ends.
            log.warning("the queue did not hear of job %s: %s", self.id, failure)
        finally:
            self._delivery.let_go()

    async def _conclude(self, error: Optional[BaseException]) -> None:
        if self._settled:
            return
        if error is not None and is_stop(error):
            await self._give_back()
            return
        if await self._heed_stop():
            if error is None:
                raise self._loss()
            return
        if error is not None:
            self._fail(error)
        elif self._verdict is None and self._on_success:
            self._verdict = "ack", {}
            self._on_success(self)
            return
        verb, more = self._verdict or ("ack", {})
        await settle(self._queue, verb, [self], **more)

    def _refuse(self) -> None:
        """Why is asked only when somebody wants to know, so that the renewal of other jobs is not delayed."""
        self._is_unexplained = self._cause is None
        self._lost.set()

    async def _explain(self) -> None:
        if self._is_unexplained:
            with contextlib.suppress(Error):  # Then it counts as lost.
                client = self._queue.client
                job = await client._call(get("queue/job-show", self._queue.name, id=self.id), brief(client.timeout))
                if job["state"] == "cancelled" or (job.get("receipt") == self.receipt and job["cancelling"]):
                    self._cause = JobCancelled
                elif job.get("receipt") == self.receipt and job["time_limit_ms"]:
                    self._cause = JobTimedOut
            self._is_unexplained = False

    def _why_stopped(self) -> Optional[type[JobLost]]:
        """None unless it was cancelled or has reached its time limit, as far as `_explain` has found out."""
        return self._cause or (JobTimedOut if not self._settled and now() >= self._lost.deadline else None)

    def _loss(self) -> JobLost:
        job, cause = f"job {self.id} of {self._queue.name}", self._why_stopped()
        if cause is JobCancelled:
            return JobCancelled(409, local("job_cancelled", f"{job} was cancelled"))
        if cause is JobTimedOut:
            return JobTimedOut(409, local("time_limit", f"{job} has exceeded its time limit of {self.time_limit} s"))
        return JobLost(409, local("stale_receipt", f"the lease of {job} is over"))

    async def _heed_stop(self) -> bool:
        """Ends a delivery that was cancelled or has run too long, unless the program has said what became of it."""
        if not self._verdict:
            await self._explain()
        cause = None if self._verdict else self._why_stopped()
        self._cause = self._cause or cause
        # If its lease has ended first, the nodes have done the same.
        with contextlib.suppress(JobLost):
            if cause is JobCancelled:
                await self._release()
            elif cause is JobTimedOut:
                await self._nack(self._exceeded())
        return cause is not None

    def _exceeded(self) -> str:
        return f"the time limit of {ms(self.time_limit or 0)} ms was exceeded"

    def _last_verdict(self) -> tuple[str, dict[str, Any]]:
        """What becomes of it if its process ends now."""
        return self._verdict or (("nack", {"error": self._exceeded()}) if now() >= self._lost.deadline else ("release", {}))

    def _fail(self, error: BaseException) -> None:
        """If the block has said what became of it, that stands: an `ack` without an answer is no failure of the job."""
        if self._why_stopped() is not None or self._verdict:
            return
        if isinstance(error, Reject):
            self._verdict = "reject", {"error": error_text(error)}
        elif isinstance(error, Retry):
            self._verdict = "nack", {"error": error_text(error), "delay_ms": error.delay_ms}
        else:
            self._verdict = "nack", {"error": error_text(_described(error))}

    def _limit_to(self, limit: float) -> None:
        """Gives it a time limit from now, unless its own ends sooner."""
        if now() + limit < self._lost.deadline:
            self.time_limit, self._lost.deadline = limit, now() + limit

    async def _give_back(self) -> None:
        """The program stops, and has no time to wait for the nodes."""
        if not self._settled:
            verb, more = self._verdict or ("release", {})
            await settle(self._queue, verb, [self], brief(self._queue.client.timeout), **more)


async def settle(queue: AnyQueue, verb: str, jobs: Sequence[BaseJob], limits: Optional[Limits] = None, **more: Any) -> None:
    """Tells the queue what became of jobs. Without `limits`, that is tried for as long as one of their leases lasts."""
    for job in jobs:
        _check_process(job)
        if job._queue.name != queue.name:
            raise ValueError(f"{job!r} is not of the queue {queue.name!r}")
    if not jobs:
        return
    earlier = [job._verdict for job in jobs]
    for job in jobs:
        job._verdict = verb, more
    longest = max((job._delivery.lease for job in jobs), key=lambda lease: lease.until)
    try:
        await tell(queue, verb, jobs, limits or longest.limits(at_least=min(CLEAN_UP, queue.client.timeout)), **more)
    except Error as error:
        for job, item, verdict in zip(jobs, error.items, earlier):
            if item["result"] in _batch.DONE:
                confirmed(job)
            elif item["result"] == "stale" and not job._settled:
                job._lost.set()
            elif error.status in (400, 413) or error.code in ("incompatible", "limit_reached"):
                job._verdict = verdict
        raise
    for job in jobs:
        confirmed(job)


def confirmed(job: BaseJob) -> None:
    """The queue has heard what became of it."""
    job._settled, job._lost.lease = True, None
    job._delivery.rest()


async def tell(queue: AnyQueue, verb: str, jobs: Sequence[BaseJob], limits: Limits, **more: Any) -> None:
    async def send(part: Sequence[_batch.Item]) -> _batch.Item:
        request = post(f"queue/{verb}", queue.name, receipt=[one["receipt"] for one in part], **more)
        return await queue.client._call(request, limits)

    await _batch.run([{"receipt": job.receipt} for job in jobs], RECEIPTS_MAX, "receipt", send, go_on=True)


def error_text(error: object) -> str:
    """Any text, in a form that the nodes accept: they take one word after a dash for a flag whose value is missing."""
    text = printable(str(error))[:1000]
    return text + " " if text.startswith("-") and len(text.split()) == 1 else text


def _described(error: BaseException) -> str:
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # Its `__str__` has failed.
        return type(error).__name__


def _is_open(job: Optional[BaseJob]) -> bool:
    return job is not None and not job._settled and not job._lost.was_set()


def _confirm(delivery: Delivery, id: str, attempt: int) -> None:
    run(delivery.confirm(id, attempt))


def _check_process(job: BaseJob) -> None:
    if not job._delivery.lease.is_own:
        raise Error(0, local("other_process", f"job {job.id} belongs to the process that took it"))
