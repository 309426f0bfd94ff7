"""Sends the jobs that several threads push at the same moment as one request.

Nothing waits for company: a job is sent at once, unless earlier pushes to its queue are still in flight."""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Optional

from . import _batch
from ._errors import Error, amended
from ._request import post

if TYPE_CHECKING:
    from ._queue import Queue

#: Requests in flight before pushes wait: one is executed while the other travels.
IN_FLIGHT = 2
#: The longest wait for earlier requests: if they hang, later ones must not use up their time too.
PATIENCE = 0.02
#: Jobs in one request, and the bytes of each. A larger job gains little from company.
TOGETHER_MAX = 64
PAYLOAD_MAX = 8192


class _Push:
    def __init__(self, item: Callable[[], _batch.Item]) -> None:
        self.item = item
        self.is_taken = self.is_in_doubt = self.is_pushed = False
        self.error: Optional[Error] = None
        #: Set when the thread that has taken it is through. If it is neither pushed nor failed then, it goes alone.
        self.ended = threading.Event()


class _Pushes:
    """Those of one client to one queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._changed = threading.Condition()
        self._waiting: list[_Push] = []
        self._in_flight = 0

    def push(self, mine: _Push, alone: Callable[[], None]) -> None:
        taken: list[_Push] = []
        try:
            self._take(mine, taken)
            if taken == [mine]:
                alone()
                return
            if taken:
                self._send(taken)
        finally:
            self._end(mine, taken)
        mine.ended.wait()
        if mine.error:
            raise mine.error
        try:
            if not mine.is_pushed:
                alone()
        except Error as error:
            if mine.is_in_doubt:  # Its sender was ended by an exception, as gevent can do it.
                raise amended(error, outcome="unknown") from None
            raise

    def _take(self, mine: _Push, taken: list[_Push]) -> None:
        """Waits until another thread has taken this push, or takes it with others that wait."""
        with self._changed:
            self._waiting.append(mine)
            self._changed.wait_for(lambda: mine.is_taken or self._in_flight < IN_FLIGHT, PATIENCE)
            if not mine.is_taken:
                self._waiting.remove(mine)
                taken += [mine, *self._waiting[: TOGETHER_MAX - 1]]
                self._waiting, self._in_flight = self._waiting[TOGETHER_MAX - 1 :], self._in_flight + 1
                for one in taken:
                    one.is_taken = True
                self._changed.notify_all()

    def _end(self, mine: _Push, taken: list[_Push]) -> None:
        for one in taken:
            one.ended.set()
        with self._changed:
            if mine in self._waiting:
                self._waiting.remove(mine)
            if taken:
                self._in_flight -= 1
                self._changed.notify_all()

    def _send(self, pushes: list[_Push]) -> None:
        """Those that are refused, together or each, then go alone: so each gets the error that is about its job."""
        try:
            (items,) = _batch.parts([one.item() for one in pushes], TOGETHER_MAX)
        except (TypeError, ValueError):  # An option that JSON cannot say, or more than one request holds.
            return
        for one in pushes:
            one.is_in_doubt = True
        try:
            results = self._queue.client._call(post("queue/push-batch", self._queue.name, jobs=items))["items"]
        except Error as error:
            results = error.items
            if error.outcome == "unknown" or (error.retryable and not results):
                for one in pushes:
                    one.error = amended(error, items=[])
                return
        done = {at for at, result in enumerate(results) if _batch.result_of(result) in _batch.DONE}
        for at, one in enumerate(pushes):
            one.is_in_doubt, one.is_pushed = False, at in done


# An entry lives while a push uses it. A forked child does not share those of its parent, whose threads it lacks.
_in_use: weakref.WeakValueDictionary[tuple[int, int, str], _Pushes] = weakref.WeakValueDictionary()


def push(queue: Queue, size: int, item: Callable[[], _batch.Item], alone: Callable[[], None]) -> None:
    """Pushes a job of that size: as an `item` of a batch, or `alone`."""
    # The handler of a signal may hold up the main thread at any point, so no other must depend on it.
    if size > PAYLOAD_MAX or threading.current_thread() is threading.main_thread():
        alone()
        return
    key = os.getpid(), id(queue.client), queue.name
    (_in_use.get(key) or _in_use.setdefault(key, _Pushes(queue))).push(_Push(item), alone)
