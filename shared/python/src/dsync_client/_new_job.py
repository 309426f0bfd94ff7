"""Jobs that are to be pushed, and the requests for them. Nothing here does I/O."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Optional, Union, get_args

from . import _request
from ._clock import Duration, delay_ms, instant, optional_ms
from ._errors import Error
from ._request import Payload, Request, new_id, path, present, text_of

#: Where a job is when its push is answered; each is safer than the one before.
Durability = Literal["memory", "fsync", "replica", "quorum"]
#: What a push does if its id is taken.
IfExists = Literal["keep", "refuse", "replace", "again"]
#: A payload or a result: text, bytes, or a dict or list, which is stored as JSON.
JobPayload = Union[Payload, dict[str, Any], list[Any]]


@dataclass(frozen=True)
class NewJob:
    """A job of `Queue.push_many` with its options, which are those of `Queue.push`."""

    payload: JobPayload
    id: Optional[str] = None
    priority: int = 0
    delay: Duration = 0
    at: Optional[datetime] = None
    max_attempts: Optional[int] = None
    backoff: Optional[Duration] = None
    ttl: Optional[Duration] = None
    headers: Optional[Mapping[str, str]] = None
    if_exists: Optional[IfExists] = None
    group: Optional[str] = None
    time_limit: Optional[Duration] = None
    retention: Optional[Duration] = None


def encoded(payload: JobPayload) -> bytes:
    if isinstance(payload, (dict, list)):
        # NaN is no JSON, and consumers in other languages would fail on it.
        return json.dumps(payload, ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode()
    return _request.encoded(payload)


def properties_of(job: NewJob) -> dict[str, Any]:
    """The options that the job of a schedule has too. What is not given is left to the queue."""
    return {
        "priority": job.priority,
        "max_attempts": job.max_attempts,
        "backoff_ms": optional_ms("backoff", job.backoff),
        "ttl_ms": optional_ms("ttl", job.ttl),
        "group": None if job.group is None else text_of(job.group),
        "time_limit_ms": optional_ms("time_limit", job.time_limit) or None,
        "retention_ms": optional_ms("retention", job.retention),
    }


def options_of(job: NewJob) -> dict[str, Any]:
    """Its id is chosen here, so that the caller has it even if no node answers."""
    if job.at is not None and job.delay:
        raise ValueError("give delay or at, not both")
    if job.if_exists not in (None, "keep") and job.id is None:
        raise ValueError("if_exists needs an id")
    options = {
        **properties_of(job),
        "id": new_id() if job.id is None else text_of(job.id),
        "delay_ms": delay_ms(job.delay) or None,
        "at": None if job.at is None else instant("at", job.at),
        "if_exists": job.if_exists,
        "headers": {name: text_of(value) for name, value in job.headers.items()} if job.headers else None,
    }
    return present(options)


def item_of(payload: JobPayload, options: Mapping[str, Any]) -> dict[str, Any]:
    """A job in a batch."""
    return {**options, "payload_base64": base64.b64encode(encoded(payload)).decode()}


def push(queue: str, payload: JobPayload, options: Mapping[str, Any]) -> Request:
    """For a job without headers, which may not fit into the query."""
    return Request("POST", path("queue/push", queue), options, encoded(payload), key=new_id())


def shortfall(wanted: Optional[Durability], reached: str) -> Optional[Error]:
    """The error if a push is less durable than was asked."""
    levels = get_args(Durability)
    if wanted is None or reached not in levels or levels.index(reached) >= levels.index(wanted):
        return None
    detail = f"it is pushed, but the durability {wanted} was not reached, only {reached}"
    return Error(200, {"code": "durability_not_reached", "detail": detail, "outcome": "done"})
