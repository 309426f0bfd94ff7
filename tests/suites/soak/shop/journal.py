"""A file in the working directory, to which all processes of the application append their events."""

import json
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

Event = dict[str, Any]
Events = defaultdict[str, list[Event]]
FILE = Path("journal")
# While one of these files exists, the application enqueues large tasks, or tasks that always fail.
BACKLOG, BROKEN = Path("backlog"), Path("broken")


def record(event: str, **fields: object) -> None:
    # A single write keeps the lines of different processes apart.
    with FILE.open("ab", buffering=0) as file:
        file.write(json.dumps({"event": event, "at": time.time(), **fields}).encode() + b"\n")


class Reader:
    def __init__(self) -> None:
        FILE.touch()
        self._offset = 0
        self._events: Events = defaultdict(list)

    def events(self) -> Events:
        """Returns all events so far, by name."""
        with FILE.open("rb") as file:
            file.seek(self._offset)
            for line in file.read().split(b"\n")[:-1]:
                self._offset += len(line) + 1
                event = json.loads(line)
                self._events[event["event"]].append(event)
        return self._events
