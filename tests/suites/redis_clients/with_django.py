"""Django's own backend for Redis, and django-redis."""

import django
from checks import left_of, raises, same, url
from django.conf import settings
from django.core.cache import caches


def any_backend(alias: str) -> None:
    cache = caches[alias]
    cache.clear()
    same(cache.get("user", "nobody"), "nobody")
    cache.set("user", {"name": "Ada"})
    same((cache.add("user", "other"), cache.get("user")), (False, {"name": "Ada"}))
    same(cache.get_or_set("answer", lambda: 41), 41)
    same((cache.incr("answer"), cache.decr("answer", 2)), (42, 40))
    with raises(ValueError):
        cache.incr("nothing")
    cache.set_many({"a": 1, "b": [2]}, timeout=600)
    same(cache.get_many(["a", "nothing", "b"]), {"a": 1, "b": [2]})
    same((cache.touch("a", 60), cache.touch("nothing")), (True, False))
    cache.delete_many(["a", "b"])
    same((cache.has_key("a"), cache.delete("user"), cache.delete("user")), (False, True, False))
    cache.clear()
    same(cache.get("answer"), None)


def only_django_redis() -> None:
    cache = caches["django-redis"]
    cache.set("count", 1, timeout=600)
    same(cache.incr("count", 2), 3)
    left_of(cache.ttl("count"), 600)
    same((cache.persist("count"), cache.ttl("count")), (True, None))
    cache.pexpire("count", 300_000)
    left_of(cache.pttl("count"), 300_000)
    same(cache.incr("new", 5, ignore_key_check=True), 5)
    # The library adds by itself when the script answers with an error.
    cache.set("large", 2**63 - 1)
    same(cache.incr("large"), 2**63)

    pages = {f"page:{number}": number for number in range(12)}
    cache.set_many(pages)
    same((set(cache.keys("page:*")), set(cache.iter_keys("page:*"))), (set(pages), set(pages)))
    same(cache.delete_pattern("page:*"), 12)
    same((cache.get_many(pages), cache.get("count")), ({}, 3))

    with cache.lock("report", timeout=600):
        same(cache.lock("report").acquire(blocking=False), False)
    same(cache.has_key("report"), False)


settings.configure(
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url()},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{url()}/1"},
    }
)
django.setup()
any_backend("default")
any_backend("django-redis")
only_django_redis()
