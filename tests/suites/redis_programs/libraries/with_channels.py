import asyncio

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from urls import HERE, THERE


async def deliver(layer: type) -> None:
    # The default layer waits in BZPOPMIN for as long as redis-py's default timeout.
    here, there = (layer(hosts=[{"address": url, "socket_timeout": None}]) for url in (HERE, THERE))
    channel = await there.new_channel()
    await there.group_add("room", channel)
    # The layer for pub/sub does not wait for its subscription to be confirmed.
    first = asyncio.ensure_future(there.receive(channel))
    while not first.done():
        await here.group_send("room", {"type": "hello"})
        await asyncio.wait([first], timeout=1)

    for number in range(50):
        await here.group_send("room", {"type": "chat", "number": number})
    await here.send(channel, {"type": "end"})
    numbers = []
    while (message := await there.receive(channel))["type"] != "end":
        if message["type"] == "chat":
            numbers.append(message["number"])
    assert numbers == list(range(50)), numbers
    await there.group_discard("room", channel)
    await here.flush()
    await there.flush()


for layer in (RedisChannelLayer, RedisPubSubChannelLayer):
    asyncio.run(deliver(layer))
