"""What workers write among the errors of a job, for the next worker and for whoever reads its result. Workers of different
versions run side by side, so these words are a format. Nothing here does I/O."""

from __future__ import annotations

import re
from datetime import datetime, timezone
from typing import NamedTuple, Optional

#: What the nodes put before the reason of a release.
RELEASED = "released: "
#: A job whose process had to be killed, because no other of its threads could run.
KILLED_AT_LIMIT = "the time limit was exceeded, and its process was killed"

_CRASH = "its process ended with "
_TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z"
_RAN = re.compile(rf"\nran from ({_TIME}) to ({_TIME})(?:, first at ({_TIME}))?(?:, unexplained crashes: (\d{{1,9}}))?")
_WAITS = re.compile(rf"{RELEASED}waits since ({_TIME}) ")


class Run(NamedTuple):
    """The times of an attempt, in seconds since 1970."""

    #: The start of the first attempt that is known.
    first: float
    begun: float
    #: The crashes in a row before it for which no job could be blamed.
    crashes: int = 0

    @classmethod
    def after(cls, last_error: Optional[str], now: float) -> Run:
        """That of an attempt which begins now."""
        earlier = run_in(last_error) if last_error else None
        return earlier[0]._replace(begun=now) if earlier else cls(now, now)

    def line(self, ended: float, crashes: int = 0) -> str:
        """To follow the first line of an error."""
        first = "" if self.first == self.begun else f", first at {_text(self.first)}"
        count = f", unexplained crashes: {crashes}" if crashes else ""
        return f"\nran from {_text(self.begun)} to {_text(ended)}{first}{count}"


def run_in(error: str) -> Optional[tuple[Run, float]]:
    """The attempt that has ended with this error, and the time of its end."""
    found = _RAN.match(error, max(0, error.find("\n")))
    return (Run(_seconds(found[3] or found[1]), _seconds(found[1]), int(found[4] or 0)), _seconds(found[2])) if found else None


def without_run(error: str) -> str:
    return _RAN.sub("", error, count=1) if run_in(error) else error


def crash(how: str, running: int) -> str:
    return _CRASH + how + (f" while {running} jobs were running" if running > 1 else "")


def is_crash(error: str) -> bool:
    """Whether the job was running when its process died, alone or not."""
    return error.removeprefix(RELEASED).startswith((_CRASH, KILLED_AT_LIMIT))


def waiting(why: object, now: float) -> str:
    return f"waits since {_text(now)} for a worker that knows it: {why}"


def waits_since(error: Optional[str]) -> Optional[float]:
    found = _WAITS.match(error or "")
    return _seconds(found[1]) if found else None


def _text(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _seconds(text: str) -> float:
    # Python before 3.11 does not read the Z.
    return datetime.fromisoformat(text[:-1] + "+00:00").timestamp()
