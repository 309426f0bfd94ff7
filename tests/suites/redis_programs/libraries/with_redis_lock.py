from concurrent.futures import ThreadPoolExecutor

import redis_lock
from redis import Redis
from urls import HERE, THERE

# A waiter blocks for as long as the lock lasts, which is longer than redis-py's default timeout.
here, there = (Redis.from_url(url, socket_timeout=None) for url in (HERE, THERE))


def increment(client: Redis) -> None:
    for _ in range(10):
        with redis_lock.Lock(client, "counter", expire=60):
            client.set("count", int(client.get("count") or 0) + 1)


with ThreadPoolExecutor() as pool:
    list(pool.map(increment, [here, there, here, there]))
assert here.get("count") == b"40"

held = redis_lock.Lock(here, "held", expire=60)
assert held.acquire() and not redis_lock.Lock(there, "held").acquire(blocking=False)
held.extend(120)
redis_lock.reset_all(there)
assert not held.locked()
