"""Two job queues on Redis lists. No push is repeated, so no job may be popped twice."""

import time
import uuid

from django_redis import get_redis_connection

from shop.journal import record

# This is shorter than the client's timeout.
WAIT_SECONDS = 2


def push_to_lists() -> None:
    for key in "reliable", "plain":
        name, start = uuid.uuid4().hex, time.time()
        get_redis_connection("queues").lpush(key, name)
        record(f"{key} push", name=name, start=start)


def pop_reliably(host: int) -> None:
    """Takes its jobs from its own list, which also has those of the calls that failed."""
    redis, own = get_redis_connection("queues"), f"processing-{host}"
    if name := redis.blmove("reliable", own, WAIT_SECONDS, "RIGHT", "LEFT"):
        record("reliable pop", name=name.decode())
    for name in redis.lrange(own, 0, -1):
        record("reliable push done", name=name.decode())
        if redis.lrem(own, 1, name):
            record("reliable removal", name=name.decode())


def pop_plainly() -> None:
    start = time.time()
    if popped := get_redis_connection("queues").brpop("plain", WAIT_SECONDS):
        record("plain pop", name=popped[1].decode())
    else:
        record("plain empty", start=start)
