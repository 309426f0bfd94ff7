"""The signals by which a worker is told to stop."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import traceback
from types import FrameType
from typing import Any, Optional

from ._errors import log


def is_stop(error: BaseException) -> bool:
    """Whether the program is being stopped: by Ctrl-C, or by a signal handler that calls `sys.exit`. A job that calls it
    would do so each time, and has failed."""
    if not isinstance(error, SystemExit):
        return isinstance(error, KeyboardInterrupt)
    numbers = [getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT") if hasattr(signal, name)]
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in numbers]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def interruption(number: int) -> BaseException:
    """What ends a program whose jobs were cut short by this signal."""
    return KeyboardInterrupt() if number == signal.SIGINT else SystemExit(128 + number)


class Signals:
    """Within its block, the first TERM or INT only sets `came`, and the second raises an exception in the main thread.

    The program's own handler is called for the first one. What it raises is kept in `deferred`.
    """

    def __init__(self, wanted: bool) -> None:
        self._wanted = wanted and threading.current_thread() is threading.main_thread()
        self._previous: dict[int, Any] = {}
        self._pid = os.getpid()
        #: The first signal. A handler can interrupt any code, so it uses no event or other lock.
        self.came: Optional[int] = None
        #: Whether a second has come.
        self.urgent = False
        self.deferred: Optional[BaseException] = None

    def __enter__(self) -> Signals:
        for number in (signal.SIGTERM, signal.SIGINT) if self._wanted else ():
            previous = signal.getsignal(number)
            if previous is not None and previous != signal.SIG_IGN:
                self._previous[number] = previous
                signal.signal(number, self._handle)
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if self._pid == os.getpid():
            self._restore()

    def repeat(self) -> None:
        """From another thread: does what a second signal does, if a first has come."""
        if self.came is not None and self._previous and hasattr(signal, "pthread_kill"):
            signal.pthread_kill(threading.main_thread().ident or 0, self.came)

    def _restore(self) -> None:
        previous, self._previous = self._previous, {}
        for number, handler in previous.items():
            if signal.getsignal(number) == self._handle:
                signal.signal(number, handler)

    def _handle(self, number: int, frame: Optional[FrameType]) -> None:
        if self._pid != os.getpid():
            # A child that a job has forked is no worker: `Process.terminate` must end it.
            self._restore()
            signal.raise_signal(number)
            return
        if self.came is not None:
            self.urgent = True
            raise interruption(number)
        self.came = number
        # The signal may have interrupted a write to the same stream.
        with contextlib.suppress(RuntimeError):
            log.warning("stopping when the running jobs have ended; a second signal gives them back")
        previous = self._previous.get(number)
        if not callable(previous):
            # It would have ended the program, which must not go on as if nothing had happened.
            self.deferred = SystemExit(0)
            return
        try:
            previous(number, frame)
        except BaseException as error:
            self.deferred = error
