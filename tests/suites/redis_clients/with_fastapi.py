"""fastapi-cache, which clears a namespace with a script."""

import asyncio
from itertools import count

from checks import left_of, same, url
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache
from redis.asyncio import Redis

calls = count(1)


@cache(expire=600, namespace="prices")
async def price(article: str) -> int:
    return next(calls)


@cache(expire=600, namespace="users")
async def user() -> int:
    return next(calls)


async def main() -> None:
    async with Redis.from_url(url()) as server:
        await server.flushall()
        backend = RedisBackend(server)
        FastAPICache.init(backend, prefix="shop")
        for _ in range(2):
            same([await price("tea"), await price("rice"), await user()], [1, 2, 3])
        await FastAPICache.clear(namespace="prices")
        same([await price("tea"), await price("rice"), await user()], [4, 5, 3])
        await backend.set("plain", b"value", expire=600)
        left, value = await backend.get_with_ttl("plain")
        left_of(left, 600)
        same(value, b"value")


asyncio.run(main())
