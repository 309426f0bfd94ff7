"""What a row of the table is."""

from collections.abc import Callable
from typing import NamedTuple

from .servers import Dsync, Server
from .timing import repeat

#: Measures once, and returns operations per second. It raises an exception if an operation fails.
Turn = Callable[[], float]
#: Writes the data that a load needs, and returns its turn.
Load = Callable[[Server], Turn]
OurLoad = Callable[[Dsync], Turn]


class Peer(NamedTuple):
    name: str
    #: "Redis", "Valkey" or "dsync", which is our build without a delay.
    system: str
    load: Load | OurLoad


class Row(NamedTuple):
    name: str
    load: OurLoad
    peer: Peer


class Group(NamedTuple):
    """Rows that are measured in turns. A load that several of them have runs once in a round."""

    rows: list[Row]
    round_trip_ms: int = 0


def in_batches(seconds: float, first: int, batch: Callable[[int], object], prepare: Callable[[int], object] = int) -> Turn:
    """For programs that take a count instead of a duration. `prepare` is not timed.

    A trial of `first` operations gives the count.
    """

    def rate_of(count: int) -> float:
        prepare(count)
        return count * repeat(0, lambda: batch(count))

    count = max(first, round(rate_of(first) * seconds))
    return lambda: rate_of(count)
