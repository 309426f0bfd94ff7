"""Flask-Caching, and cachelib on which it builds."""

from itertools import count

import cachelib
import redis
from checks import left_of, same, url
from flask import Flask
from flask_caching import Cache

server = redis.Redis.from_url(url())


def plain_cachelib() -> None:
    cache = cachelib.RedisCache(host=server)
    same(cache.set("user", {"name": "Ada"}, timeout=600), True)
    left_of(server.ttl("user"), 600)
    same((cache.add("user", "other"), cache.get("user")), (False, {"name": "Ada"}))
    same(cache.set_many({"a": 1, "b": [2]}), ["a", "b"])
    same(cache.get_many("a", "nothing", "b"), [1, None, [2]])
    same((cache.inc("hits", 5), cache.dec("hits")), (5, 4))
    same(cache.delete_many("a", "b"), ["a", "b"])
    same((cache.has("a"), cache.delete("user"), cache.delete("user")), (False, True, False))
    cache.clear()
    same(cache.has("hits"), False)


def flask_caching() -> None:
    app = Flask(__name__)
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url()})
    calls = count(1)

    @app.route("/")
    @cache.cached(timeout=600)
    def page() -> str:
        return f"call {next(calls)}"

    @cache.memoize(timeout=600)
    def numbered(name: str) -> str:
        return f"{name} {next(calls)}"

    browser = app.test_client()
    same([browser.get("/").text for _ in range(2)], ["call 1", "call 1"])
    with app.app_context():
        same([numbered("a"), numbered("b"), numbered("a")], ["a 2", "b 3", "a 2"])
        cache.delete_memoized(numbered, "a")
        same([numbered("a"), numbered("b")], ["a 4", "b 3"])
        server.set("not of flask", 1)
        cache.clear()
    same((browser.get("/").text, server.get("not of flask")), ("call 5", b"1"))


server.flushall()
plain_cachelib()
flask_caching()
