"""Batches: how they are divided into requests, and what their results mean. Nothing here does I/O by itself."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Optional

from . import _errors
from ._errors import Error
from ._request import to_json

Item = dict[str, Any]

#: A body has at most 1 MiB.
BYTES_MAX = 900_000
#: The results that mean that an item was done.
DONE = ("created", "duplicate", "replaced", "follows", "done", "dead", "set", "deleted", "missing")
#: The status and code that an item with this result would have got alone.
_ALONE = {"refused": (429, "queue_full"), "stale": (409, "stale_receipt"), "unknown": (504, "unavailable")}


def parts(items: Sequence[Item], most: int) -> Iterator[Sequence[Item]]:
    """As many items as fit into one request, each time."""
    start = size = 0
    for at, item in enumerate(items):
        length = len(to_json(item)) + 1
        if at > start and (at - start == most or size + length > BYTES_MAX):
            yield items[start:at]
            start, size = at, 0
        size += length
    if items:
        yield items[start:]


def bytes_in(item: Mapping[str, Any], field: str) -> bytes:
    """A payload or a value, which is text if it can be."""
    binary = item.get(f"{field}_base64")
    return base64.b64decode(binary) if binary else str(item.get(field) or "").encode()


def result_of(item: Item) -> str:
    return str(item.get("result") or item.get("status"))


def run(items: Sequence[Item], most: int, name: str, send: Callable[[Sequence[Item]], Item], go_on: bool = False) -> list[Item]:
    """The result of each item, if all were done. `name` is the field that names an item; `go_on`: a refused item does not
    keep later requests from being made."""
    results: list[Item] = []
    cause: Optional[Error] = None
    for part in parts(items, most):
        try:
            said = send(part)["items"]
        except Error as error:
            cause, said = cause or error, error.items
            if len(said) != len(part) or error.outcome == "unknown":
                alone = "stale" if error.code == "stale_receipt" else "failed"
                said = [{name: one[name], "result": alone if error.outcome == "none" else "unknown"} for one in part]
        results += [{**one, "result": result_of(one)} for one in said]
        if any(result_of(one) not in DONE and not (go_on and result_of(one) == "stale") for one in said):
            break
    results += [{name: one[name], "result": "not-tried"} for one in items[len(results) :]]
    undone = [at for at, one in enumerate(results) if one["result"] not in DONE]
    if undone or cause:
        raise _failure(results, undone, cause)
    return results


def _failure(results: list[Item], undone: list[int], cause: Optional[Error]) -> Error:
    """A batch that was done in part has the status 200, and from older nodes also one of which nothing was done."""
    if cause:
        status, problem = cause.status, cause.problem
    else:
        first = next((results[at] for at in undone if results[at]["result"] != "not-tried"), results[undone[0]])
        status, code = _ALONE.get(first["result"], (200, "failed"))
        if first.get("code") in ("job_exists", "stale_fence"):
            status, code = 409, first["code"]
        problem = {"code": code, "detail": first.get("error") or first["result"], "retryable": status in (429, 504)}
    outcome = "done" if len(undone) < len(results) else "none"
    if any(one["result"] == "unknown" for one in results):
        outcome = "unknown"
    detail = problem.get("detail")
    if len(results) > 1:
        detail = f"{len(undone)} of {len(results)} were not done: {detail}"
    return _errors.of(status, {**problem, "detail": detail, "outcome": outcome, "items": results, "undone": undone})
