"""Finds the configured address of the queue leader, so that busy clients need no forwarding. Nothing here does I/O."""

from __future__ import annotations

from typing import Optional

#: How many answers in a row must come from one node before the client looks for its address.
STREAK = 200
#: After how many seconds a node is asked for its name again, if the leader has not been found.
ASK_AGAIN = 300.0


class LeaderFinder:
    """Matches the node that serves queue requests with the names that the configured nodes report."""

    def __init__(self, nodes: int) -> None:
        self._nodes = nodes
        self._leader: Optional[str] = None
        self._streak = 0
        self._names: dict[int, str] = {}
        self._asked: dict[int, float] = {}

    @property
    def leader(self) -> Optional[int]:
        """The position of the leader among the configured nodes, if it is known."""
        if self._streak < STREAK:
            return None
        return next((at for at, name in self._names.items() if name == self._leader), None)

    def next_to_ask(self, first: int, now: float) -> Optional[int]:
        """Returns a node that should be asked for its name, starting with `first`."""
        if self._nodes > 1 and self._streak >= STREAK and self.leader is None:
            for at in (*range(first, self._nodes), *range(first)):
                if at not in self._asked or now > self._asked[at] + ASK_AGAIN:
                    self._asked[at] = now
                    return at
        return None

    def served_by(self, name: Optional[str]) -> None:
        """Records which node has served a queue request."""
        if name:
            self._streak = self._streak + 1 if name == self._leader else 1
            self._leader = name

    def named(self, at: int, name: Optional[str]) -> None:
        """Records the name that a node has reported."""
        if name:
            self._names[at] = name

    def failed(self, at: int, now: float) -> None:
        """Avoids a node for a while: it may lead although this client cannot reach it."""
        self._names.pop(at, None)
        self._asked[at] = now
