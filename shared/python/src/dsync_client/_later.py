"""Threads that start only if they are still wanted a moment later: most jobs end long before their first renewal."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable

#: What is put off begins after one or two of these.
TICK = 0.05
#: The timer's thread ends after so many without work.
IDLE_TICKS = 20


class _Timer:
    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """A forked child has neither the thread, nor the leases of its parent."""
        self._guard, self._is_running = threading.Lock(), False
        self._starts: dict[Callable[[], None], None] = {}

    def put_off(self, start: Callable[[], None]) -> None:
        """Calls `start`, which must only start a thread. So nothing that blocks delays what else is put off."""
        with self._guard:
            if not self._is_running:
                threading.Thread(target=self._run, name="dsync timer", daemon=True).start()
                self._is_running = True
            self._starts[start] = None

    def cancel(self, start: Callable[[], None]) -> None:
        # Without the lock, for a finalizer may call this.
        self._starts.pop(start, None)

    def _run(self) -> None:
        idle = 0
        while True:
            with self._guard:
                earlier = self._starts.copy()
                idle = 0 if earlier else idle + 1
                if idle > IDLE_TICKS:
                    self._is_running = False
                    return
            time.sleep(TICK)
            for start in earlier:
                try:
                    if start in self._starts:
                        start()
                    self.cancel(start)
                except RuntimeError:
                    pass  # There is no room for a thread now: the next tick tries again.


timer = _Timer()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=timer.forget)
