"""Forwards TCP connections on loopback, and delays both directions. Usage: relay.py PORT TO_PORT SECONDS

It uses threads, because the timers of asyncio are rounded up to whole milliseconds.
"""

import socket
import sys
import time
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread


def forward(source: socket.socket, sink: socket.socket, delay: float) -> None:
    chunks: SimpleQueue[tuple[float, bytes]] = SimpleQueue()

    def receive() -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                chunks.put((time.monotonic() + delay, data))
        chunks.put((0, b""))

    Thread(target=receive).start()
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due, data in iter(chunks.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def main() -> None:
    port, to_port, delay = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
    listener = socket.create_server(("127.0.0.1", port))
    while True:
        client, _ = listener.accept()
        try:
            server = socket.create_connection(("127.0.0.1", to_port))
        except OSError:
            client.close()
            continue
        for source, sink in ((client, server), (server, client)):
            Thread(target=forward, args=(source, sink, delay)).start()


if __name__ == "__main__":
    main()
