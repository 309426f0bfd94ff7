"""Cache transactions and Django sessions of a client whose timeout is shorter than a failover."""

import itertools
import random
import time

from django.contrib.sessions.backends.cache import SessionStore
from django_redis import get_redis_connection

from shop.journal import record

versions = itertools.count(1)


def write_pair(host: int) -> None:
    """Gives two keys the same value, and a time to live in a separate command."""
    version = next(versions)
    transaction = get_redis_connection("impatient").pipeline(transaction=True)
    transaction.mset({f"left-{host}": version, f"right-{host}": version})
    transaction.expire(f"left-{host}", 600).expire(f"right-{host}", 600).execute()
    record("write", key=f"pair-{host}", version=version)


def read_pair() -> None:
    host, start = random.randint(1, 3), time.time()
    transaction = get_redis_connection("impatient").pipeline(transaction=True)
    values, ttl = transaction.mget(f"left-{host}", f"right-{host}").ttl(f"left-{host}").execute()
    left, right = (value and int(value) for value in values)
    record("read", key=f"pair-{host}", start=start, version=left)
    record("pair", start=start, left=left, right=right, ttl=ttl)


def visit() -> None:
    """Logs in, changes the session a few times, and logs out. Each request loads the session again."""
    session = SessionStore()
    session.create()
    key = session.session_key
    for page in range(1, 4):
        session["page"] = page
        session.save()
        record("write", key=key, version=page)
        session, start = SessionStore(key), time.time()
        # Django returns an empty session if the cache times out.
        record("read", key=key, start=start, version=session.get("page"))
        if session.session_key is None:
            return
        time.sleep(0.2)
    session.delete()
    record("logout", key=key, page=SessionStore(key).get("page"))
