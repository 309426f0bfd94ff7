import asyncio

import socketio
from aiohttp import web
from urls import HERE, THERE


async def main() -> None:
    server = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(THERE))
    app = web.Application()
    server.attach(app)
    runner = web.AppRunner(app, shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()

    emitter = socketio.AsyncRedisManager(HERE, write_only=True)
    received: asyncio.Queue[int] = asyncio.Queue()
    client = socketio.AsyncClient()
    client.on("number", received.put_nowait)
    await client.connect(f"http://127.0.0.1:{runner.addresses[0][1]}", wait_timeout=60)
    # The server subscribes in the background, once it has its first client.
    while received.empty():
        await emitter.emit("number", -1)
        await asyncio.sleep(0.1)

    for number in range(50):
        await emitter.emit("number", number)
    numbers: list[int] = []
    while len(numbers) < 50:
        if (number := await received.get()) >= 0:
            numbers.append(number)
    assert sorted(numbers) == list(range(50)), numbers
    await client.disconnect()
    await runner.cleanup()


asyncio.run(main())
