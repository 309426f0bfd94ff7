"""dogpile.cache, whose lock lets one caller make a missing value."""

import redis
from checks import left_of, same, url
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

server = redis.Redis.from_url(url())
server.flushall()
arguments = {"url": url(), "redis_expiration_time": 600, "distributed_lock": True, "thread_local_lock": False}
region = make_region().configure("dogpile.cache.redis", arguments=arguments)


def under_the_lock() -> str:
    same(server.keys(), [b"_lockreport"])
    return "made"


same(region.get_or_create("report", under_the_lock), "made")
same(server.keys(), [b"report"])
same(region.get_or_create("report", lambda: "made again"), "made")
left_of(server.ttl("report"), 600)
region.set_multi({"a": 1, "b": [2]})
same(region.get_multi(["a", "nothing", "b"]), [1, NO_VALUE, [2]])
region.delete_multi(["a", "b"])
region.delete("report")
same(server.keys(), [])
