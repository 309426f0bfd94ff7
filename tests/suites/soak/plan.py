"""Chooses the faults of each round from a seed."""

import random
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple


class Kind(Enum):
    SLOW_DISK = "slow disk"
    HUNG_DISK = "hung disk"
    BUSY_NEIGHBOR = "busy neighbor"
    KILLED = "killed machine"
    REPLACED = "replaced machine"
    WORKERS_DOWN = "workers down"
    FAILING_TASKS = "failing tasks"
    LOG_READER_STOPPED = "stopped log reader"


APPLICATION_FAULTS = {Kind.WORKERS_DOWN, Kind.FAILING_TASKS}
OUTAGES = {Kind.HUNG_DISK, Kind.KILLED, Kind.REPLACED}
# This machine never restarts after the upgrade, because a restart would hide a leak.
SURVIVOR = 1


class Fault(NamedTuple):
    kind: Kind
    machine: int = 0

    def __str__(self) -> str:
        return f"{self.kind.value} at m{self.machine}" if self.machine else self.kind.value


def is_allowed(pair: list[Fault]) -> bool:
    first, second = pair
    if first.kind == second.kind or first.machine == second.machine != 0:
        return False
    if any(fault.kind in (Kind.KILLED, Kind.REPLACED) and fault.machine == SURVIVOR for fault in pair):
        return False
    # A machine is replaced only while both others are healthy.
    return Kind.REPLACED not in (first.kind, second.kind) or not (first.machine and second.machine)


def keeps_majority(pair: list[Fault]) -> bool:
    return not all(fault.kind in OUTAGES for fault in pair)


def rounds(seed: int) -> Iterator[list[Fault]]:
    """Yields pairs of faults. Each group of four rounds has every kind."""
    rng = random.Random(seed)
    while True:
        kinds = list(Kind)
        rng.shuffle(kinds)
        faults = [Fault(kind, 0 if kind in APPLICATION_FAULTS else rng.randint(1, 3)) for kind in kinds]
        pairs = [faults[start : start + 2] for start in range(0, len(faults), 2)]
        if all(map(is_allowed, pairs)):
            yield from pairs
