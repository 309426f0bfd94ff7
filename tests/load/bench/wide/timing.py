"""Checks and times operations."""

import time
from collections.abc import Callable


class Failure(Exception):
    """An operation has not had its effect."""


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"expected {expected!r:.200}, found {found!r:.200}")


def repeat(seconds: float, operation: Callable[[], object]) -> float:
    """Returns how often per second the operation runs."""
    start, count = time.monotonic(), 0
    while True:
        operation()
        count += 1
        if (elapsed := time.monotonic() - start) >= seconds:
            return count / elapsed
