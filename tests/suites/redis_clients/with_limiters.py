"""Rate limiters: Flask-Limiter, limits on which it builds, and cashews."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import cashews
import limits
import redis
from checks import left_of, raises, same, url
from flask import Flask
from flask_limiter import Limiter

server = redis.Redis.from_url(url())


def flask_limiter() -> None:
    app = Flask(__name__)
    limiter = Limiter(lambda: "ada", app=app, storage_uri=url(), headers_enabled=True)

    @app.route("/")
    @limiter.limit("2/hour")
    def page() -> str:
        return "welcome"

    browser = app.test_client()
    answers = [browser.get("/") for _ in range(3)]
    same([(it.status_code, it.headers["X-RateLimit-Remaining"]) for it in answers], [(200, "1"), (200, "0"), (429, "0")])
    (key,) = server.scan_iter()
    left_of(server.ttl(key), 3600)
    # A request does not move the end of the window.
    server.expire(key, 600)
    same(browser.get("/").status_code, 429)
    left_of(server.ttl(key), 600)
    server.expire(key, 0)
    same(browser.get("/").status_code, 200)


def one_busy_key() -> None:
    limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.RedisStorage(url()))
    limit = limits.parse("200/hour")
    with ThreadPoolExecutor(16) as threads:
        same(sum(threads.map(lambda _: limiter.hit(limit, "all", cost=2), range(160))), 100)
    limiter.clear(limit, "all")
    same(limiter.get_window_stats(limit, "all").remaining, 200)


async def with_cashews() -> None:
    cache = cashews.Cache()
    # By default it waits for a second, and swallows errors.
    cache.setup(url(), suppress=False, socket_timeout=60)

    @cache.rate_limit(limit=2, period=600)
    async def page() -> str:
        return "welcome"

    same([await page(), await page()], ["welcome", "welcome"])
    with raises(cashews.RateLimitError):
        await page()
    same([await cache.incr("hits", expire=seconds) for seconds in (600, 6000)], [1, 2])
    left_of(server.ttl("hits"), 600)
    await cache.close()


server.flushall()
flask_limiter()
one_busy_key()
asyncio.run(with_cashews())
