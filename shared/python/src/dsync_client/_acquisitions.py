"""Which acquisition a call means, when threads and tasks share a lock. Nothing here does I/O."""

from __future__ import annotations

import contextlib
import contextvars
import sys
import weakref
from types import CodeType
from typing import Optional

from . import _blocks
from ._errors import Error, local
from ._grant import Grant

#: The frame that has a `with` statement. It is not referred to, which would keep its variables alive.
Site = tuple[int, CodeType]


def site() -> Site:
    """That of whoever has called the caller."""
    frame = sys._getframe(2)
    return id(frame), frame.f_code


class Actor:
    """A task, or a thread in one context: a server gives each request a context, and uses its threads for many."""

    def __init__(self) -> None:
        self.caller = _blocks.caller()
        #: For each lock that it has asked for: what its last attempt got.
        self.last: weakref.WeakKeyDictionary[Acquisitions, Optional[Acquisition]] = weakref.WeakKeyDictionary()


_actor: contextvars.ContextVar[Optional[Actor]] = contextvars.ContextVar("dsync_actor", default=None)


def actor() -> Actor:
    """The caller. In a forked child it is that of the thread which forked."""
    known, me = _actor.get(), _blocks.caller()
    if known is None or (known.caller.thread, known.caller.task) != (me.thread, me.task):
        known = Actor()
        _actor.set(known)
    return known


class Acquisition:
    """Only locks refer to it, and the renewal does not: a block that nobody can end any more is released."""

    def __init__(self, grant: Grant, actor: Actor, block: Optional[Site], family: Optional[_blocks.Family]) -> None:
        self.grant, self.actor, self.block, self.family = grant, actor, block, family
        # A bare `acquire()` whose result is not kept is a guard for the life of the process.
        self._ends_if_dropped = block is not None

    def __del__(self) -> None:
        if self._ends_if_dropped:
            self.grant.dropped()

    @property
    def is_open(self) -> bool:
        return self.block is not None or not self.grant.ended


class Acquisitions:
    """Those of one `Lock`. Each field is changed in one step, and has no mutex that a forked child could find taken."""

    def __init__(self, given: Optional[Acquisition] = None) -> None:
        #: The one that the lock stands for in every thread.
        self.given = self._latest = given
        self._all = [given] if given else []
        if given:
            given.actor.last[self] = given

    def begin(self, actor: Actor) -> list[Acquisition]:
        """Notes an attempt. Gives what was lost before it, for `add`."""
        actor.last[self] = None
        return [one for one in self._open() if one.grant.lost.was_set()]

    def add(self, new: Acquisition, lost: list[Acquisition]) -> None:
        """Whoever acquires again after a loss need not have released: the new grant takes the place of the lost one."""
        for one in list(self._all):
            is_replaced = one in lost or (one.actor is new.actor and new.grant.mode == "exclusive")
            if not one.is_open or (one.block is None and is_replaced):
                self.forget(one)
        if new not in self._all:
            self._all.append(new)
        self._latest = new.actor.last[self] = new

    def forget(self, acquisition: Acquisition) -> None:
        with contextlib.suppress(ValueError):
            self._all.remove(acquisition)

    def empty_block(self, actor: Actor) -> Optional[Acquisition]:
        """A block of the actor whose grant was released or lost."""
        for one in reversed(self._open()):
            if one.block and one.actor is actor and one.grant.lease.is_own:
                return one if one.grant.ended or one.grant.lost.is_set() else None
        return None

    def meant(self) -> Optional[Acquisition]:
        """The caller's own acquisition. Only one that has never asked for the lock means another's, which was handed over.

        Of several it means the oldest: if that was lost, its late release must not free the next."""
        me, open = actor(), self._open()
        own = [one for one in open if one.actor is me]
        if own:
            return own[-1]
        if self in me.last:
            return me.last[self]
        handed = [one for one in open if one.block is None or one is self.given]
        return next(iter(handed or open), self._latest)

    def changeable(self) -> Optional[Acquisition]:
        """As `meant`, but never the block of another."""
        meant = self.meant()
        is_foreign = meant and meant.block and meant is not self.given and meant.actor is not actor()
        return None if is_foreign else meant

    def ending(self, site: Site) -> Optional[Acquisition]:
        """The block that ends. A generator may end it in another thread, but in the frame in which it began."""
        me, blocks = actor(), [one for one in self._open() if one.block]
        known = [one for one in blocks if one.block == site] or [one for one in blocks if one.actor is me]
        if not known and len(blocks) > 1:
            detail = "several blocks of this lock are open, and it is not known which one ends: call client.lock() for each"
            raise Error(0, local("ambiguous", detail))
        return next(reversed(known or blocks), None) or self.changeable()

    def _open(self) -> list[Acquisition]:
        return [one for one in list(self._all) if one.is_open]
