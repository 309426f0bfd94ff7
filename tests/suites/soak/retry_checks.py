"""Checks the changes that are repeated through the proxy. `checks.stale_reads` covers the values that they set."""

from collections import Counter
from collections.abc import Iterator
from itertools import pairwise

from shop.journal import Event, Events

# A change that was held up for longer is refused.
LIFETIME_SECONDS = 12


def double_changes(events: Events) -> Iterator[str]:
    """Each counter has a single writer. An increment that failed may count once, until it has expired."""
    for host in 1, 2, 3:
        failed = [error for error in events["error"] if (error["call"], error["host"]) == ("add_point", host)]
        sums = [{"number": 0, "at": 0}, *(points for points in events["points"] if points["host"] == host)]
        for earlier, later in pairwise(sums):
            uncertain = sum(earlier["at"] - LIFETIME_SECONDS < error["at"] < later["at"] for error in failed)
            if not 1 <= later["number"] - earlier["number"] <= 1 + uncertain:
                yield f"an increment was lost or counted twice, with {uncertain} that failed: {earlier}, {later}"
    # A job whose lease has expired comes again too, but not as a first attempt.
    jobs = Counter(job["name"] for job in events["invoice done"] if job["attempt"] == 1)
    yield from (f"the push of invoice {name} created {count} jobs" for name, count in jobs.items() if count > 1)


def overtaken(events: Events, attempts: list[Event]) -> list[Event]:
    """Returns the attempts that the proxy sent to a frozen node, and whose request another node executed before the thaw."""
    found = []
    for freeze in events["freeze"]:
        during = [attempt for attempt in attempts if freeze["start"] < attempt["start"] < freeze["at"]]
        elsewhere = [attempt for attempt in during if attempt["machine"] != freeze["machine"] and attempt["at"] < freeze["at"]]
        executed = {attempt["key"] for attempt in elsewhere if 200 <= attempt["status"] < 300}
        found += [held for held in during if held["machine"] == freeze["machine"] and held["sent"] and held["key"] in executed]
    return found


def untested_retries(events: Events, attempts: list[Event]) -> Iterator[str]:
    paths = [attempt["path"] for attempt in overtaken(events, attempts)]
    for route in "/v1/cache/incr/", "/v1/cache/key/", "/v1/queue/push/":
        if not any(path.startswith(route) for path in paths):
            yield f"no request for {route} waited in a frozen node while another node executed it"
