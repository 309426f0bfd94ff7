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
    FROZEN = "frozen node"
    WORKERS_DOWN = "workers down"
    FAILING_TASKS = "failing tasks"
    LOG_READER_STOPPED = "stopped log reader"


APPLICATION_FAULTS = {Kind.WORKERS_DOWN, Kind.FAILING_TASKS}
OUTAGES = {Kind.HUNG_DISK, Kind.KILLED, Kind.REPLACED, Kind.FROZEN}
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


def retries_can_succeed(pair: list[Fault]) -> bool:
    """Whether the other nodes can execute a request within seconds, while a copy of it waits in a frozen node."""
    kinds = {fault.kind for fault in pair}
    return Kind.FROZEN in kinds and keeps_majority(pair) and not kinds & {Kind.SLOW_DISK, Kind.BUSY_NEIGHBOR}


def rounds(seed: int) -> Iterator[list[Fault]]:
    """Yields pairs of faults. Each group of five rounds has every kind, and two frozen nodes."""
    rng = random.Random(seed)
    while True:
        kinds = [*Kind, Kind.FROZEN]
        rng.shuffle(kinds)
        faults = [Fault(kind, 0 if kind in APPLICATION_FAULTS else rng.randint(1, 3)) for kind in kinds]
        pairs = [faults[start : start + 2] for start in range(0, len(faults), 2)]
        if all(map(is_allowed, pairs)) and any(map(retries_can_succeed, pairs)):
            yield from pairs
