"""The settings of docs/clients/django.md and redis.md, with the addresses and the token filled in."""

import os

from shop.recipes import block

TOKEN = os.environ["DSCTL_TOKEN"]
nodes = os.environ["DSCTL_ENDPOINTS"].split(",")

exec(block("clients/django.md", "# settings.py").partition("# shop/tasks.py")[0].replace("...", '"shop"'))
for marker in "SENTINELS", "CONNECTION_POOL_KWARGS":
    exec(block("clients/redis.md", marker))

globals()["TASKS"]["default"]["OPTIONS"] |= {"nodes": nodes, "token": TOKEN, "ca": "dsync.pem"}
globals()["CACHES"]["default"]["OPTIONS"]["SENTINELS"] = [(host, int(port)) for host, port in (node.split(":") for node in nodes)]

# A client that gives up early leaves commands behind, which the nodes must finish in the right order.
default_cache = globals()["CACHES"]["default"]
globals()["CACHES"]["impatient"] = default_cache | {
    # django-redis keeps one connection pool for each location.
    "LOCATION": default_cache["LOCATION"].replace("/0", "/1"),
    "OPTIONS": default_cache["OPTIONS"] | {"SOCKET_TIMEOUT": 0.2},
}
# Nothing is evicted from a database with lists, so they need their own.
globals()["CACHES"]["queues"] = default_cache | {"LOCATION": default_cache["LOCATION"].replace("/0", "/2")}
SESSION_CACHE_ALIAS = "impatient"
SECRET_KEY = "only for the soak"
