"""Caches the given number of bytes in database 1, beside sessions and jobs in database 0. Prints the number of jobs."""

import sys

import django
import jobs
from celery_jobs import add
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

PAGE = "x" * 10_000
BACKEND = "django.core.cache.backends.redis.RedisCache"

settings.configure(
    SECRET_KEY="test",
    SESSION_CACHE_ALIAS="sessions",
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": jobs.URL.removesuffix("0") + "1"},
        "sessions": {"BACKEND": BACKEND, "LOCATION": jobs.URL},
    },
)
django.setup()

sessions: list[str] = []
for number in range(int(sys.argv[1]) // len(PAGE)):
    cache.set(f"page{number}", PAGE, 600)
    cache.get_or_set(f"title{number}", "title", None)
    if number % 20 == 0:
        session = SessionStore()
        session["visitor"] = len(sessions)
        session.create()
        add.delay(len(sessions), 0)
        sessions.append(session.session_key)
assert cache.get("page0") is None, "the cache has never been full"
assert [SessionStore(key).get("visitor") for key in sessions] == list(range(len(sessions)))
print(len(sessions))
