"""Lets the pushes of a running job wait for room when the memory of the nodes is full.

Without the wait, a job that pushes many others fails halfway, and its retry starts again from the first one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from . import _follow_up
from ._blocks import is_in_loop
from ._clock import now
from ._errors import Error, is_memory_full
from ._request import Request, new_id
from ._runtime import Threads

if TYPE_CHECKING:
    from ._base_client import AnyClient
    from ._base_job import BaseJob

#: Bounds of the exponential backoff between attempts.
PAUSE_MIN, PAUSE_MAX = 0.05, 1.0
#: A wait that fails is followed by a cooldown this many times as long.
COOLDOWN_FACTOR = 2


class Cooldown:
    """Pushes of this process do not wait until this time, because an earlier wait has failed.

    A waiting job occupies a worker that could be freeing memory. If all workers are waiting, no room will appear, so they must
    spend most of their time getting on to other jobs.
    """

    until = 0.0


async def push(client: AnyClient, request: Request, deadline: float = math.inf) -> dict[str, Any]:
    """Sends a push and returns the response. In a job, retries a refusal for memory until the timeout or the `deadline`."""
    begun, pause = now(), PAUSE_MIN
    while True:
        try:
            return await client._call(request)
        except Error as error:
            jobs = _follow_up.open_jobs()
            if not (is_memory_full(error) and error.outcome == "none" and _may_wait(client, jobs)):
                raise
            # Half of the job's remaining time is left for handling the error.
            halfway = (begun + min(job._lost.deadline for job in jobs)) / 2
            left = min(deadline, begun + client.timeout, halfway) - now()
            if left <= 0:
                Cooldown.until = now() + COOLDOWN_FACTOR * (now() - begun)
                raise
        await client._runtime.sleep(min(pause, left))
        pause = min(2 * pause, PAUSE_MAX)
        # A repeated key could be answered with the same refusal. A new one is safe, because the push had no effect.
        request = replace(request, key=new_id())


def _may_wait(client: AnyClient, jobs: Sequence[BaseJob]) -> bool:
    # Blocking an event loop would stop the renewal of its leases.
    blocks_loop = isinstance(client._runtime, Threads) and is_in_loop()
    is_running = any(not job._settled for job in jobs) and not any(job._lost.was_set() for job in jobs)
    return is_running and not blocks_loop and now() >= Cooldown.until
