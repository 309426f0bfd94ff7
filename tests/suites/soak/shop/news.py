"""A channel on which every host publishes, and to which every host subscribes."""

import socket
import time
import uuid

from django.conf import settings
from django_redis import get_redis_connection
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from shop.journal import record

KEEPALIVE = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3}


def publish(host: int) -> None:
    start = time.time()
    name = f"{start} {host}"
    get_redis_connection("default").publish("news", name)
    record("publication", name=name, start=start)


def subscribe(host: int) -> None:
    """Stays at the host's own node while its machine is up, so the node must end a subscription that has missed a message."""
    options = settings.CACHES["default"]["OPTIONS"]
    node = Redis(
        *options["SENTINELS"][0],
        **options["SENTINEL_KWARGS"],
        socket_keepalive=True,
        socket_keepalive_options=KEEPALIVE,
        retry=Retry(NoBackoff(), 0),
    )
    subscription = uuid.uuid4().hex
    with node, node.pubsub() as channel:
        channel.subscribe("news")
        for message in channel.listen():
            if message["type"] == "subscribe":
                record("subscription", subscription=subscription)
            else:
                name = message["data"].decode()
                start = float(name.split()[0])
                record("message", subscription=subscription, name=name, start=start)
                record("ok", call="subscribe", host=host, start=start)
