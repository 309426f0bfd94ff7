"""Jobs that are to be pushed, and the requests for them. Nothing here does I/O."""

from __future__ import annotations

import base64
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Optional, get_args

from ._clock import Duration, ms, optional_ms
from ._errors import Error
from ._request import Payload, Request, encoded, new_id, path, present, text_of

#: Where a job is when its push is answered; each is safer than the one before.
Durability = Literal["memory", "fsync", "replica", "quorum"]


@dataclass(frozen=True)
class NewJob:
    """A job of `Queue.push_many` with its options, which are those of `Queue.push`."""

    payload: Payload
    id: Optional[str] = None
    priority: int = 0
    delay: Duration = 0
    at: Optional[datetime] = None
    max_attempts: int = 5
    backoff: Optional[Duration] = None
    ttl: Optional[Duration] = None
    headers: Optional[Mapping[str, str]] = None


def options_of(job: NewJob) -> dict[str, Any]:
    """Its id is chosen here, so that the caller has it even if no node answers."""
    if job.at is not None and job.delay:
        raise ValueError("give delay or at, not both")
    options = {
        "id": new_id() if job.id is None else text_of(job.id),
        "priority": job.priority,
        "delay_ms": optional_ms("delay", job.delay) if job.at is None else ms(job.at.timestamp() - time.time()),
        "max_attempts": job.max_attempts,
        "backoff_ms": optional_ms("backoff", job.backoff),
        "ttl_ms": optional_ms("ttl", job.ttl),
        "headers": {name: text_of(value) for name, value in job.headers.items()} if job.headers else None,
    }
    return present(options)


def item_of(payload: Payload, options: Mapping[str, Any]) -> dict[str, Any]:
    """A job in a batch."""
    return {**options, "payload_base64": base64.b64encode(encoded(payload)).decode()}


def push(queue: str, payload: Payload, options: Mapping[str, Any], durability: Optional[Durability]) -> Request:
    """For a job without headers, which may not fit into the query."""
    return Request("POST", path("queue/push", queue), {**options, "durability": durability}, encoded(payload), key=new_id())


def shortfall(wanted: Optional[Durability], reached: str) -> Optional[Error]:
    """The error if a push is less durable than was asked."""
    levels = get_args(Durability)
    if wanted is None or reached not in levels or levels.index(reached) >= levels.index(wanted):
        return None
    detail = f"it is pushed, but the durability {wanted} was not reached, only {reached}"
    return Error(200, {"code": "durability_not_reached", "detail": detail, "outcome": "done"})
