"""Checks the lists, the Lua script and the channel of the application, as checks.py does for the rest."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf

from checks import unfinished
from shop.journal import Event, Events

# After these errors, the command has not run.
NOTHING_DONE = ("MasterDownError", "MasterNotFoundError")


def lost_list_jobs(events: Events, before: float) -> Iterator[str]:
    """Each failed `BRPOP` excuses one job that it can have popped: after the push began, and before the list was empty."""
    yield from (f"job {name} of the reliable list is lost" for name in unfinished(events, "reliable push", before))
    popped = {pop["name"] for pop in events["plain pop"]}
    failed = [pop for pop in events["error"] if pop["call"] == "pop_plainly" and not pop["error"].startswith(NOTHING_DONE)]
    for push in events["plain push"]:
        if push["at"] < before and push["name"] not in popped:
            gone = min((empty["at"] for empty in events["plain empty"] if empty["start"] > push["at"]), default=inf)
            if excuse := next((pop for pop in failed if push["start"] < pop["at"] and pop["start"] < gone), None):
                failed.remove(excuse)
            else:
                yield f"job {push['name']} of the plain list is lost, although no pop failed while it was there"


def double_pops(events: Events) -> Iterator[str]:
    for kind in "plain pop", "reliable pop", "reliable removal":
        counts = Counter(job["name"] for job in events[kind])
        yield from (f"job {name} had its {kind} {count} times" for name, count in counts.items() if count > 1)


def exceeded_limits(events: Events) -> Iterator[str]:
    windows: defaultdict[int, list[Event]] = defaultdict(list)
    for admission in events["admission"]:
        windows[admission["window"]].append(admission)
    for window, admitted in windows.items():
        counts = [admission["count"] for admission in admitted]
        if max(len(counts), *counts) > admitted[0]["limit"]:
            yield f"the script exceeded its limit in window {window}: {counts}"
        if len(set(counts)) < len(counts):
            yield f"the script returned a count twice in window {window}: {counts}"


def broken_subscriptions(events: Events) -> Iterator[str]:
    """A publication that failed may arrive or not, but all subscribers must agree on that."""
    acknowledged = {publication["name"]: publication["at"] for publication in events["publication"]}
    received: defaultdict[str, list[Event]] = defaultdict(list)
    for message in events["message"]:
        received[message["subscription"]].append(message)
    successors: dict[str, str] = {}
    for subscription in events["subscription"]:
        messages = received[subscription["subscription"]]
        counts = Counter(message["name"] for message in messages)
        yield from (f"message {name} arrived {count} times: {subscription}" for name, count in counts.items() if count > 1)
        latest = -inf
        for message in messages:
            if acknowledged.get(message["name"], inf) < latest:
                yield f"a message arrived after one that was published later: {message}"
            latest = max(latest, message["start"])
        for publication in events["publication"]:
            if subscription["at"] < publication["start"] and publication["at"] < latest and publication["name"] not in counts:
                yield f"message {publication['name']} was skipped: {subscription}"
        for earlier, later in pairwise(message["name"] for message in messages):
            if successors.setdefault(earlier, later) != later:
                yield f"subscribers disagree on whether {later} or {successors[earlier]} follows message {earlier}"
