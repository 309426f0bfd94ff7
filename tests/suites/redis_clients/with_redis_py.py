"""redis-py, of version 5 or 8: plain and with asyncio."""

import asyncio

import redis
import redis.asyncio
from checks import left_of, raises, same, url
from redis.client import Pipeline
from redis.exceptions import LockNotOwnedError, ResponseError, WatchError


def values(client: redis.Redis) -> None:
    same(client.get("colour"), None)
    same(client.set("colour", "red"), True)
    same(client.set("colour", "blue", nx=True), None)
    same(client.set("colour", "green", get=True), b"red")
    same(client.ttl("colour"), -1)
    same(client.expire("colour", 600), True)
    left_of(client.pttl("colour"), 600_000)
    same(client.persist("colour"), True)
    same(client.ttl("colour"), -1)
    client.mset({"a": 1, "b": ""})
    same(client.mget("a", "nothing", "b"), [b"1", None, b""])
    same(client.incr("a", 41), 42)
    same(client.incrbyfloat("a", 0.5), 42.5)
    with raises(ResponseError):
        client.incr("colour")
    same(client.delete("a", "b", "nothing"), 2)
    same(client.exists("a", "colour"), 1)


def binary_keys(client: redis.Redis) -> None:
    key, value = b"\x00\xff\r\n key", bytes(range(256))
    client.set(key, value)
    same(client.get(key), value)
    same(client.keys(b"\x00*"), [key])


def databases(client: redis.Redis) -> None:
    other = redis.Redis.from_url(f"{url()}/1")
    client.set("where", "zero")
    same(other.get("where"), None)
    other.set("where", "one")
    same((other.get("where"), other.keys(), other.dbsize()), (b"one", [b"where"], 1))
    other.flushdb()
    same((other.get("where"), client.get("where")), (None, b"zero"))


def pipelines(client: redis.Redis) -> None:
    pipe = client.pipeline()
    pipe.set("n", 1)
    pipe.incr("n")
    pipe.expire("n", 600)
    pipe.get("n")
    same(pipe.execute(), [True, 2, True, b"2"])
    pipe.set("x", 1)
    pipe.set("y", 2)
    pipe.mget("x", "y")
    same(pipe.execute(), [True, True, [b"1", b"2"]])
    plain = client.pipeline(transaction=False)
    for _ in range(5):
        plain.incr("steps")
        plain.get("steps")
    same(plain.execute(), [reply for step in range(1, 6) for reply in (step, b"%d" % step)])


def watching(client: redis.Redis) -> None:
    client.set("stock", 10)
    with client.pipeline() as pipe:
        pipe.watch("stock")
        client.set("stock", 7)
        pipe.multi()
        pipe.set("stock", 9)
        with raises(WatchError):
            pipe.execute()

    def double(pipe: Pipeline) -> None:
        stock = int(client.get("stock") or 0)
        pipe.multi()
        pipe.set("stock", stock * 2)

    same(client.transaction(double, "stock"), [True])
    same(client.get("stock"), b"14")


def scanning(client: redis.Redis) -> None:
    names = {b"page:%d" % number for number in range(25)}
    client.mset(dict.fromkeys([*names, b"pager"], 1))
    same(set(client.scan_iter("page:*")), names)
    # Deleting on the way must not make the scan pass over a key.
    for name in client.scan_iter("page:*", count=10):
        client.delete(name)
    same(client.keys("page*"), [b"pager"])


def locks(client: redis.Redis) -> None:
    lock, rival = client.lock("report", timeout=600), client.lock("report", timeout=600)
    same((lock.acquire(), rival.acquire(blocking=False), lock.owned()), (True, False, True))
    lock.extend(600)
    left_of(client.ttl("report"), 1200)
    lock.extend(200, replace_ttl=True)
    left_of(client.ttl("report"), 200)
    lock.reacquire()
    left_of(client.ttl("report"), 600)
    lock.release()
    same(lock.locked(), False)

    late = client.lock("report", timeout=0.1)
    same((late.acquire(), rival.acquire(blocking_timeout=20)), (True, True))
    for step in (lambda: late.extend(1), late.reacquire, late.release):
        with raises(LockNotOwnedError):
            step()
    left_of(client.ttl("report"), 600)
    rival.release()


async def with_asyncio() -> None:
    async with redis.asyncio.Redis.from_url(url()) as client:
        same(sorted(await asyncio.gather(*(client.incr("visits") for _ in range(5)))), [1, 2, 3, 4, 5])
        pipe = client.pipeline()
        pipe.set("p", 1, ex=600)
        pipe.get("visits")
        same(await pipe.execute(), [True, b"5"])
        same([name async for name in client.scan_iter("visit*")], [b"visits"])
        async with client.lock("import", timeout=600) as lock:
            same(await client.lock("import").acquire(blocking=False), False)
            await lock.extend(600)
            left_of(await client.ttl("import"), 1200)
            await lock.reacquire()
            left_of(await client.ttl("import"), 600)
        same(await client.exists("import"), 0)


def main() -> None:
    client = redis.Redis.from_url(url())
    client.flushall()
    for part in (values, binary_keys, databases, pipelines, watching, scanning, locks):
        part(client)
    asyncio.run(with_asyncio())


main()
