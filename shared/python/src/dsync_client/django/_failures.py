"""How a failed attempt is stored among the errors of its job: a class, a line with its times, and a traceback."""

from __future__ import annotations

import re
import traceback
from collections.abc import Iterable

from django.tasks.base import TaskError

from .. import _notes
from .._released_texts import is_time_limit

#: Bytes of the error of an attempt, and of those for the message of its exception.
_ERROR_MAX, _MESSAGE_MAX = 1000, 400
_RAISED = re.compile(r"([\w.<>]+\.[\w<>]+):\n(.*)", re.DOTALL)


def error_text(error: BaseException, times: str) -> str:
    """Of a long traceback it keeps the last frames, and both ends of the message."""
    head = f"{type(error).__module__}.{type(error).__qualname__}:{times}\n".encode()
    whole = _bytes(traceback.format_exception(type(error), error, error.__traceback__))
    if len(head) + len(whole) > _ERROR_MAX:
        message = _bytes(traceback.format_exception_only(type(error), error))
        # A group of exceptions ends with its members.
        frames, message = (whole[: -len(message)], message) if whole.endswith(message) else (whole, b"")
        if len(message) > _MESSAGE_MAX:
            message = message[: _MESSAGE_MAX // 2] + b" ... " + message[-_MESSAGE_MAX // 2 :]
        room = max(1, _ERROR_MAX - len(head) - len(message))
        whole = (frames if len(frames) <= room else frames[-room:].partition(b"\n")[2]) + message
    return (head + whole).decode(errors="ignore")


def errors_in(texts: Iterable[str]) -> list[TaskError]:
    """Without the reasons of releases, which are no attempts."""
    return [_error_in(_notes.without_run(text)) for text in texts if not text.startswith(_notes.RELEASED)]


def _error_in(text: str) -> TaskError:
    """An attempt may also have failed without an exception."""
    raised = _RAISED.fullmatch(text)
    other = "dsync_client.JobTimedOut" if is_time_limit(text) else "dsync_client.JobLost"
    return TaskError(exception_class_path=raised[1] if raised else other, traceback=raised[2] if raised else text)


def _bytes(lines: Iterable[str]) -> bytes:
    return "".join(lines).encode(errors="backslashreplace")
