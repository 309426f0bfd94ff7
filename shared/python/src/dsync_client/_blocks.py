"""The `with` blocks of locks that are open around the caller.

Code in such a block cannot leave it while it waits for another lock. So nested blocks are one owner for the nodes, which
then find deadlocks between owners. A bare `acquire()` says nothing about who will release, and is tied to nothing.
"""

from __future__ import annotations

import contextvars
import os
import sys
import threading
from collections.abc import Hashable
from typing import NamedTuple, Optional

from ._grant import Grant
from ._request import new_id
from ._terms import Terms


class Caller(NamedTuple):
    pid: int
    thread: threading.Thread
    #: The `id` of the asyncio task, if there is one.
    task: Optional[int]


def caller() -> Caller:
    task = sys.modules["asyncio"].current_task() if is_in_loop() else None
    return Caller(os.getpid(), threading.current_thread(), None if task is None else id(task))


def is_in_loop() -> bool:
    """Whether this thread runs an event loop. A program that has not imported asyncio does not pay for that here."""
    try:
        sys.modules["asyncio"].get_running_loop()
    except (AttributeError, KeyError, RuntimeError):
        return False
    return True


class Family:
    """Blocks that are nested in each other: one owner for the nodes."""

    def __init__(self) -> None:
        self._id = new_id()
        # What the nodes may hold or have queued under the id. Asked for again, they would let the owner re-enter it.
        self._names: set[str] = set()

    def claim(self, terms: Terms) -> Optional[str]:
        """The id for a request, or None if it must stand alone."""
        if not self._names.isdisjoint(terms.names):
            return None
        self._names.update(terms.names)
        return self._id

    def clear(self, terms: Terms) -> None:
        """Nothing is left at the nodes of a request that had the id."""
        self._names.difference_update(terms.names)


class Block(NamedTuple):
    cluster: Hashable
    grant: Grant
    family: Family
    caller: Caller


# A server may enter a block in a thread of its pool, and use the thread for another request before the block ends. It then
# runs each in a context of its own, so a block is around the caller only if both thread and context are the same.
_of_context: contextvars.ContextVar[tuple[Block, ...]] = contextvars.ContextVar("dsync_blocks", default=())
# A wait in a task stops all tasks of its thread.
_of_loop = threading.local()


def enter(block: Block) -> None:
    _of_context.set((*(one for one in _of_context.get() if not one.grant.ended), block))
    if is_in_loop():
        _of_loop.blocks = (*(one for one in getattr(_of_loop, "blocks", ()) if not one.grant.ended), block)


def in_the_way(cluster: Hashable, terms: Terms) -> Optional[str]:
    """A name that this thread holds, and would wait for without end."""
    me = caller()
    blocks = (*_of_context.get(), *(getattr(_of_loop, "blocks", ()) if is_in_loop() else ()))
    for block in blocks:
        grant = block.grant
        if block.cluster != cluster or block.caller[:2] != me[:2] or grant.ended or grant.lost.is_set():
            continue
        if "exclusive" in (grant.mode, terms.mode) or terms.mode == grant.mode == "permits 1/1":
            for name in terms.names:
                if name in grant.tokens:
                    return name
    return None


def family(cluster: Hashable) -> Family:
    """That of the blocks around the caller, or a new one."""
    me = caller()
    around = (one for one in _of_context.get() if one.cluster == cluster and one.caller == me and not one.grant.ended)
    return next((one.family for one in around), None) or Family()
