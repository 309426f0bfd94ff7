"""Lists, redrives and purges the dead letters of a queue."""

from __future__ import annotations

import builtins
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Optional, Union

from ._errors import Error, amended, is_missing
from ._job_status import JobStatus, status_in
from ._request import get, post, present, texts_of

if TYPE_CHECKING:
    from ._base_client import AnyClient

#: The most dead letters that one request can list.
PAGE_SIZE = 100
#: The most dead letters that one request can redrive or purge.
BATCH_SIZE = 1000


class AsyncDeadLetters:
    """The jobs of a queue that have failed permanently. Use it as `queue.dead_letters`."""

    def __init__(self, client: AnyClient, queue: str) -> None:
        self._client, self._queue = client, queue

    async def list(self, *, kind: Optional[str] = None, error: Optional[str] = None, max: int = 100) -> builtins.list[JobStatus]:
        """Returns up to `max` dead letters, oldest first. A payload over 4 KiB is None here; read it with `queue.job(id)`.

        kind: only jobs with this `kind` header, or with this Django or Celery task name.
        error: only jobs whose `error_summary` contains this text.
        """
        if max < 1:
            raise ValueError("max must be at least 1")
        found: builtins.list[JobStatus] = []
        skip = 0
        while len(found) < max:
            size = min(max - len(found), PAGE_SIZE)
            page = await self._client._call(get("queue/dlq-list", self._queue, kind=kind, error=error, skip=skip, max=size))
            found += map(status_in, page["items"])
            if not page["more"]:
                break
            skip = page.get("next", len(found))
        return found

    async def redrive(
        self,
        ids: Union[str, Iterable[str], None] = None,
        *,
        kind: Optional[str] = None,
        error: Optional[str] = None,
        all: bool = False,
    ) -> int:
        """Moves dead letters back into the queue with their attempts reset, and returns how many were moved.

        Select them in one of three ways:

        ids: one job id or several. Ids that are not dead letters are ignored.
        kind, error: one or both of the filters of `list`.
        all: every dead letter. This and the filters may also select jobs that fail during the call.
        """
        return await _Removal(self._client, self._queue, "redrive").run(ids, kind, error, all)

    async def purge(
        self,
        ids: Union[str, Iterable[str], None] = None,
        *,
        kind: Optional[str] = None,
        error: Optional[str] = None,
        all: bool = False,
    ) -> int:
        """Deletes dead letters permanently, and returns how many were deleted. Takes the same arguments as `redrive`."""
        return await _Removal(self._client, self._queue, "purge").run(ids, kind, error, all)

    def __repr__(self) -> str:
        return f"<DeadLetters of {self._queue!r}>"


class _Removal:
    """One redrive or purge, which may take several requests."""

    def __init__(self, client: AnyClient, queue: str, verb: str) -> None:
        self._client, self._queue, self._verb = client, queue, verb
        self._count = 0

    async def run(self, ids: Union[str, Iterable[str], None], kind: Optional[str], error: Optional[str], all: bool) -> int:
        filters = present({"kind": kind, "error": error})
        if [ids is not None, bool(filters), bool(all)].count(True) != 1:
            raise ValueError(f"{self._verb}() requires exactly one of: ids, a filter (kind, error), or all=True")
        try:
            if ids is not None:
                await self._remove_ids(texts_of(ids))
            else:
                await self._remove_matching(filters)
        except Error as failure:
            if self._count and failure.outcome == "none":
                raise amended(failure, outcome="done") from None
            raise
        return self._count

    async def _remove_ids(self, ids: list[str]) -> None:
        for start in range(0, len(ids), BATCH_SIZE):
            try:
                await self._send(id=ids[start : start + BATCH_SIZE])
            except Error as error:
                # `failed` distinguishes a batch without any dead letter from a missing queue.
                if not (is_missing(error) and "failed" in error.problem):
                    raise

    async def _remove_matching(self, filters: dict[str, Any]) -> None:
        # Without this bound, a redrive would never end while workers keep failing the jobs again.
        total = (await self._client._call(get("queue/stats", self._queue)))["dead"]
        skip = 0
        while True:
            if filters:
                response = await self._send(**filters, skip=skip)
                has_more, skip = "next" in response, response.get("next", 0)
            else:
                has_more = (await self._send(all=True))["jobs"] > 0
            if not has_more or self._count + skip >= total:
                return

    async def _send(self, **parameters: Any) -> dict[str, Any]:
        # These routes reject an idempotency key.
        response = await self._client._call(replace(post(f"queue/dlq-{self._verb}", self._queue, **parameters), key=None))
        self._count += response["jobs"]
        return response
