"""What the programs of this folder share. Each takes the URL of a server, whose databases it empties."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


def url() -> str:
    """The server, as redis://HOST:PORT."""
    return sys.argv[1]


def same(got: object, wanted: object) -> None:
    """Unlike a bare assertion, it shows what came."""
    assert got == wanted, f"got {got!r}, wanted {wanted!r}"


def left_of(got: object, given: float) -> None:
    """A time to live that began at `given`. Tests give minutes, so a busy machine stays within the last quarter."""
    assert isinstance(got, (int, float)) and given * 0.75 < got <= given, f"{got!r} is left of {given}"


@contextmanager
def raises(kind: type[Exception]) -> Iterator[None]:
    """The block must end with this error."""
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__} was raised")
