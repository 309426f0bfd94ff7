"""How long the nodes know a request again, so that a repetition has no second effect."""

from __future__ import annotations

import math

from ._request import Request

#: A repetition must be answered this long before the first answer is forgotten.
MARGIN = 2.0

#: Seconds, by verb.
_QUEUE = {
    **{"push": 120.0, "push-batch": 120.0, "pop": 60.0},
    **dict.fromkeys(("pause", "resume", "limit", "create", "defaults", "clear-fence"), 8.0),
    **dict.fromkeys(("job-cancel", "job-run", "job-reschedule", "job-force-release"), 8.0),
    **dict.fromkeys(("cron-add", "cron-pause", "cron-resume", "cron-run", "cron-delete"), 8.0),
}
#: They name a delivery, which never comes again.
_RECEIPTS = ("ack", "nack", "reject", "release", "extend", "progress")
#: A read, and what at worst delays the next load.
_CACHE = ("mget", "load", "renew-load")
#: The nodes do not know these again, and refuse an `Idempotency-Key` for them.
NAMELESS = {
    ("cache", "clear-fence"),
    *(("queue", verb) for verb in ("purge", "delete", "dlq-redrive", "dlq-purge")),
    *(("raft", verb) for verb in ("probe", "transfer", "replace")),
}


def known_for(request: Request) -> float:
    """For how long after an attempt that may have had an effect the request can be sent again; 0 if never."""
    (noun, verb), named = request.route, request.key is not None
    if request.method in ("GET", "HEAD") or (noun == "cache" and verb in _CACHE) or (noun == "queue" and verb in _RECEIPTS):
        return math.inf
    # Without a name it is a new request, and the node takes back the lock or the jobs that nobody heard of.
    if noun == "lock":
        return 600.0 - MARGIN
    if (noun, verb) == ("queue", "pop"):
        if str(request.parameters.get("ack", "false")).lower() in ("false", "0"):
            return _QUEUE[verb] - MARGIN
        return 8.0 - MARGIN if named else 0.0
    if not named:
        return 0.0
    if (noun, verb) == ("cache", "invalidate"):
        return 30.0 - MARGIN
    if noun == "queue" and _heeds_taken_ids(request):
        return 8.0 - MARGIN
    return _QUEUE[verb] - MARGIN if noun == "queue" and verb in _QUEUE else 0.0


def _heeds_taken_ids(request: Request) -> bool:
    """Such a push is known by its name alone, not by the ids of its jobs."""
    jobs = [request.parameters, *(job for job in request.parameters.get("jobs") or () if isinstance(job, dict))]
    return any(job.get("if_exists") not in (None, "keep") for job in jobs)
