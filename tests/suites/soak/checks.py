"""Finds broken guarantees in the application's journal. Each check yields a description of every violation."""

import bisect
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise

from shop.journal import Event, Events

NO_TIME_TO_LIVE = -1


def unfinished(events: Events, kind: str, before: float = float("inf")) -> set[str]:
    """Returns the acknowledged tasks whose follow-up has not run."""
    return {task["name"] for task in events[kind] if task["at"] < before} - {task["name"] for task in events[f"{kind} done"]}


def lost_tasks(events: Events, stored: str) -> Iterator[str]:
    """`stored` is the text of the jobs that are still in the queues."""
    for kind in "order", "mail", "newsletter", "reminder", "broken":
        yield from (f"{kind} {name} is lost" for name in unfinished(events, kind) if name not in stored)
    yield from (f"wrong result: {result}" for result in events["result"] if not result["correct"])


def double_grants(events: Events) -> Iterator[str]:
    for kind in "hold", "cron":
        for earlier, later in pairwise(sorted(events[kind], key=lambda hold: hold["start"])):
            if later["start"] < earlier["end"] or later["token"] <= earlier["token"]:
                yield f"a lock was granted twice or out of order: {earlier}, {later}"
    # This includes holders that lost their lock before they finished.
    tokens = Counter(grant["token"] for grant in events["grant"])
    yield from (f"token {token} was issued {count} times" for token, count in tokens.items() if count > 1)
    runs = Counter(job["minute"] for job in events["cron"])
    yield from (f"the cron job ran {count} times in minute {minute}" for minute, count in runs.items() if count > 1)


def stale_reads(events: Events) -> Iterator[str]:
    """Each key has a single writer, whose versions increase."""
    writes: defaultdict[object, list[Event]] = defaultdict(list)
    for write in events["write"]:
        writes[write["key"]].append(write)
    acknowledged = {(write["key"], write["version"]) for write in events["write"]}
    for read in events["read"]:
        # A write that timed out may take effect at any later time, and a miss may be an eviction.
        if (read["key"], read["version"]) in acknowledged:
            of_key = writes[read["key"]]
            finished = bisect.bisect(of_key, read["start"], key=lambda write: write["at"])
            if finished and of_key[finished - 1]["version"] > read["version"]:
                yield f"stale read: {read} after {of_key[finished - 1]}"
    yield from (f"a session outlived its logout: {logout}" for logout in events["logout"] if logout["page"] is not None)


def torn_transactions(events: Events) -> Iterator[str]:
    """Transactions are atomic over several keys. Either key may be evicted."""
    for pair in events["pair"]:
        if None not in (pair["left"], pair["right"]) and pair["left"] != pair["right"]:
            yield f"a transaction changed only one of its keys: {pair}"
        if pair["ttl"] == NO_TIME_TO_LIVE:
            yield f"a transaction left a key without its time to live: {pair}"


def lost_increments(events: Events) -> Iterator[str]:
    counts = Counter((request["window"], request["count"]) for request in events["count"])
    for window in {window for (window, _), times in counts.items() if times > 1}:
        yield f"the rate limiter returned the same count twice in window {window}"


def frequent_exceptions(events: Events, minutes: float) -> Iterator[str]:
    """Faults excuse each of these now and then. If they were common, the other checks would prove little."""
    hits = sum(read["version"] is not None for read in events["read"])
    for what, count, total, share in (
        # A tenth of the writes are deletes.
        ("reads were hits", hits, len(events["read"]), 0.8),
        ("results were found", len(events["result"]), len(events["result"]) + len(events["result missing"]), 0.9),
        *(
            (f"chains of the kind {kind} finished", len(events[kind]) - len(unfinished(events, kind)), len(events[kind]), 0.99)
            for kind in ("mail", "newsletter")
        ),
        ("minutes had a cron job", len(events["cron"]), minutes, 0.75),
    ):
        if count <= total * share:
            yield f"only {count} of {total:.0f} {what}"


def idle_loads(events: Events, minutes: float) -> Iterator[str]:
    """Checks the loads that began `minutes` ago. Without faults, each has at least 30 events in a minute."""
    lists = ("reliable push", "reliable pop", "reliable removal", "plain push", "plain pop")
    counts = {kind: len(events[kind]) for kind in (*lists, "admission", "refusal", "publication", "message", "points", "invoice")}
    counts["banner"] = sum(str(read["key"]).startswith("banner") and read["version"] is not None for read in events["read"])
    yield from (f"only {count} events of the kind {kind}" for kind, count in counts.items() if count <= 10 * minutes)


def thirds(samples: list[int]) -> list[tuple[int, int]]:
    """Returns the lowest and the highest sample of each third of a run."""
    parts = (samples[len(samples) * third // 3 : len(samples) * (third + 1) // 3] for third in range(3))
    return [(min(part), max(part)) for part in parts]


def grows(mib: list[int]) -> bool:
    """A leak raises both the troughs and the peaks, while a backlog or a late compaction raises only one of them."""
    return all(last > 1.1 * max(first, second) for first, second, last in zip(*thirds(mib), strict=True))
