"""aiocache, with both of its locks."""

import asyncio

from aiocache import Cache
from aiocache.base import BaseCache
from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock
from checks import left_of, raises, same, url


async def values(cache: BaseCache) -> None:
    await cache.set("user", {"name": "Ada"}, ttl=600)
    same(await cache.get("user"), {"name": "Ada"})
    left_of(await cache.raw("ttl", "user"), 600)
    with raises(ValueError):
        await cache.add("user", "other")
    await cache.multi_set([("a", 1), ("b", [2])], ttl=300)
    same(await cache.multi_get(["a", "nothing", "b"]), [1, None, [2]])
    left_of(await cache.raw("ttl", "b"), 300)
    same(await cache.increment("a", 2), 3)
    same((await cache.delete("b"), await cache.exists("b")), (1, False))
    await cache.set("a", "inner", namespace="space")
    await cache.clear(namespace="space")
    same((await cache.get("a", namespace="space"), await cache.get("a")), (None, 3))


async def locks(cache: BaseCache) -> None:
    async with RedLock(cache, "report", lease=600):
        left_of(await cache.raw("ttl", "report-lock"), 600)
    same(await cache.exists("report-lock"), False)

    await cache.set("stock", 10)
    # Its script takes seconds, milliseconds or neither.
    for stock, ttl in ((9, 600), (8, 300.0), (7, None)):
        async with OptimisticLock(cache, "stock") as lock:
            await lock.cas(stock, ttl=ttl)
        same(await cache.get("stock"), stock)
        if ttl:
            left_of(await cache.raw("ttl", "stock"), ttl)
    same(await cache.raw("ttl", "stock"), -1)
    async with OptimisticLock(cache, "stock") as lock:
        await cache.set("stock", 1)
        with raises(OptimisticLockError):
            await lock.cas(6)
    same(await cache.get("stock"), 1)


async def main() -> None:
    async with Cache.from_url(url()) as cache:
        await cache.clear()
        await values(cache)
        await locks(cache)


asyncio.run(main())
