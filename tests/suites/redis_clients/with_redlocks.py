"""redlock-py and pottery. The list of servers has one entry, as the cluster is the quorum."""

import pottery
import redis
import redlock
from checks import left_of, raises, same, url

server = redis.Redis.from_url(url())


def redlock_py() -> None:
    manager = redlock.Redlock([url()], retry_count=1)
    lock = manager.lock("report", 600_000)
    left_of(server.ttl("report"), 600)
    # After a refusal the library unlocks with its own value, which must leave the holder's alone.
    same(manager.lock("report", 600_000), False)
    same(server.get("report"), lock.key)
    manager.unlock(lock)
    same(server.exists("report"), 0)


def pottery_redlock() -> None:
    lock, rival = (pottery.Redlock(key="import", masters={server}, auto_release_time=600) for _ in range(2))
    same((lock.acquire(), rival.acquire(blocking=False)), (True, False))
    left_of(lock.locked(), 600)
    same(rival.locked(), 0)
    server.expire(lock.key, 100)
    lock.extend()
    left_of(lock.locked(), 600)
    with raises(pottery.ExtendUnlockedLock):
        rival.extend()
    with raises(pottery.ReleaseUnlockedLock):
        rival.release()
    lock.release()
    same(server.exists(lock.key), 0)


server.flushall()
redlock_py()
pottery_redlock()
