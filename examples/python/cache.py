"""Loads a value once, and reads it from the cache after that: python examples/python/cache.py 127.0.0.1:7001"""

import sys

from dsync_client import Client


def from_the_database() -> str:
    """However many callers miss the key at once, only one of them runs this."""
    print("loading")
    return "ada"


cache = Client(sys.argv[1:] or "127.0.0.1:7001").cache
cache.delete("user/42")
for _ in range(2):
    print(cache.get_or_load("user/42", from_the_database, ttl=600).decode())

# Once this has returned, no node answers with the old value.
cache.set("user/42", "grace", ttl=600)
print(cache.get("user/42"))
