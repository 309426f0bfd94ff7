"""Recurring jobs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from typing import TYPE_CHECKING, Any, Literal, Optional, Union

from . import _new_job
from ._batch import bytes_in
from ._clock import Duration, optional_ms
from ._new_job import JobPayload, NewJob
from ._request import Request, get, new_id, path, post, text_of

if TYPE_CHECKING:
    from ._queue import Queue

#: What becomes of the times that passed while no node could push.
Missed = Literal["run-once", "skip", "all"]


@dataclass(frozen=True)
class Schedule:
    """A schedule at one moment. It has an `expression` with its `tz`, or `every` in seconds."""

    name: str
    expression: Optional[str]
    tz: Optional[str]
    every: Optional[float]
    missed: Missed
    paused: bool
    payload: bytes
    #: Its next times, in UTC; none while it is paused.
    next: tuple[datetime, ...]
    #: The time of its last job.
    last: Optional[datetime]
    #: Why it pushes no jobs.
    problem: Optional[str]
    #: All that the node said, as `dsctl queue cron list -o json` prints it.
    document: dict[str, Any] = field(repr=False, compare=False)


class Schedules:
    """The schedules of a queue: `Queue.cron`. The nodes push one job for each time of each."""

    def __init__(self, queue: Queue) -> None:
        self._client, self._queue = queue.client, queue.name

    def add(
        self,
        name: str,
        payload: JobPayload,
        *,
        cron: Optional[str] = None,
        every: Optional[Duration] = None,
        tz: Union[str, tzinfo, None] = None,
        missed: Optional[Missed] = None,
        priority: int = 0,
        max_attempts: Optional[int] = None,
        backoff: Optional[Duration] = None,
        ttl: Optional[Duration] = None,
        headers: Optional[Mapping[str, str]] = None,
        group: Optional[str] = None,
        time_limit: Optional[Duration] = None,
        retention: Optional[Duration] = None,
    ) -> Schedule:
        """Adds a schedule, or replaces the one with this name. Adding the same again changes nothing.

        cron: an expression such as `0 3 * * 1-5`, in the zone `tz`: a name or a `ZoneInfo`; by default UTC.
        every: instead of `cron`, an interval of whole seconds.
        missed: after an outage, push one job for the times that have passed (`run-once`, the default), none, or all.
        The other arguments are those of `Queue.push`.
        """
        if (cron is None) == (every is None):
            raise ValueError("give either cron or every")
        job = NewJob(payload, None, priority, 0, None, max_attempts, backoff, ttl, None, None, group, time_limit, retention)
        given = {"schedule": text_of(name), "expression": cron, "every_ms": optional_ms("every", every), "missed": missed}
        given.update(_new_job.properties_of(job), tz=None if tz is None else str(tz))
        header = [f"{key}={text_of(value)}" for key, value in (headers or {}).items()]
        route = path("queue/cron-add", self._queue)
        request = Request("POST", route, {**given, "header": header}, _new_job.encoded(payload), key=new_id())
        return _schedule_in(self._client._call(request))

    def list(self) -> list[Schedule]:
        """All of them, sorted by name."""
        found: list[Schedule] = []
        while True:
            page = self._client._call(get("queue/cron-list", self._queue, after=found[-1].name if found else None))
            found += map(_schedule_in, page["items"])
            if not page["more"]:
                return found

    def pause(self, name: str) -> Schedule:
        """It pushes no jobs until it is resumed."""
        return _schedule_in(self._change("pause", name))

    def resume(self, name: str) -> Schedule:
        """It goes on with its next time from now."""
        return _schedule_in(self._change("resume", name))

    def run(self, name: str) -> str:
        """Pushes one of its jobs now, and gives the id."""
        return str(self._change("run", name)["id"])

    def delete(self, name: str) -> bool:
        """Deletes it; false if there was none. The jobs that it has pushed stay."""
        return bool(self._change("delete", name)["status"] == "deleted")

    def __repr__(self) -> str:
        return f"<Schedules of {self._queue!r}>"

    def _change(self, verb: str, name: str) -> dict[str, Any]:
        return self._client._call(post(f"queue/cron-{verb}", self._queue, schedule=text_of(name)))


def _schedule_in(item: Mapping[str, Any]) -> Schedule:
    return Schedule(
        name=item["schedule"],
        expression=item["expression"],
        tz=item["tz"],
        every=None if item["every_ms"] is None else item["every_ms"] / 1000,
        missed=item["missed"],
        paused=item["paused"],
        payload=bytes_in(item, "payload"),
        next=tuple(map(_time_in, item["next"])),
        last=None if item["last"] is None else _time_in(item["last"]),
        problem=item["problem"],
        document=dict(item),
    )


def _time_in(text: str) -> datetime:
    # Python before 3.11 does not read the Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))
