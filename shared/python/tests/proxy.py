"""A proxy before a real node, which loses, delays or refuses the requests that a test chooses."""

from __future__ import annotations

import contextlib
import enum
import http.client
import select
import socket
import threading
from collections.abc import Callable
from typing import NamedTuple, Optional


class Fault(enum.Enum):
    #: The node gets the request, and the client a closed connection.
    LOSE_ANSWER = enum.auto()
    #: The same, and from then on connections are refused, as if the node had been killed.
    DIE = enum.auto()
    #: The node gets the request, and the client nothing.
    HOLD_ANSWER = enum.auto()
    #: Nothing happens, as at a node that is frozen.
    HANG = enum.auto()
    #: The client gets the `status` of the proxy.
    REFUSE = enum.auto()
    #: The client gets 504 if the node has not answered in `CUT_AFTER`.
    CUT = enum.auto()
    #: The client gets its answer, and then the connection is closed without notice.
    CLOSE = enum.auto()


CUT_AFTER = 5.0


class Seen(NamedTuple):
    target: str
    key: Optional[str]
    body: bytes


Rule = Callable[[Seen], Optional[Fault]]


def once(part: str, fault: Fault) -> Rule:
    """For the first request that has this in its target."""
    faults = [fault]
    return lambda seen: faults.pop() if part in seen.target and faults else None


def always(part: str, fault: Fault) -> Rule:
    return lambda seen: fault if part in seen.target else None


class Proxy:
    """Like HAProxy by default, it does not tell the node that a client has gone."""

    def __init__(self, node: str, rule: Optional[Rule]) -> None:
        self.node, self.rule = node, rule
        self.status = 503
        self.seen: list[Seen] = []
        self.connections: set[socket.socket] = set()
        self.closed = threading.Event()
        self._listener = _bound(0)
        # It keeps the port while nothing listens.
        self._keeper = _bound(self._listener.getsockname()[1])
        self.address = f"127.0.0.1:{self._keeper.getsockname()[1]}"
        self._listen()

    def count(self, part: str) -> int:
        return sum(part in one.target for one in self.seen)

    def down(self) -> None:
        # A client that sees its connection end may call `up` before this returns.
        listener = self._listener
        for one in (listener, *self.connections):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        listener.close()

    def up(self) -> None:
        self._listener = _bound(self._keeper.getsockname()[1])
        self._listen()

    def stop(self) -> None:
        self.down()
        self._keeper.close()

    def _listen(self) -> None:
        self._listener.listen(64)
        threading.Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = listener.accept()
                self.connections.add(connection)
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as reader:
            while line := reader.readline().decode():
                method, target, _ = line.split()
                headers = http.client.parse_headers(reader)
                seen = Seen(target, headers["Idempotency-Key"], reader.read(int(headers["Content-Length"] or 0)))
                self.seen.append(seen)
                if not self._answer(connection, method, dict(headers), seen):
                    break
        self.connections.discard(connection)
        self.closed.set()

    def _answer(self, connection: socket.socket, method: str, headers: dict[str, str], seen: Seen) -> bool:
        """Whether the connection goes on."""
        fault = self.rule(seen) if self.rule else None
        answer = _text(self.status, b"no server is available")
        if fault not in (Fault.HANG, Fault.REFUSE):
            answer = self._forward(method, headers, seen, CUT_AFTER if fault == Fault.CUT else None)
        if fault in (Fault.HANG, Fault.HOLD_ANSWER):
            select.select([connection], [], [])
        elif fault == Fault.DIE:
            self.down()
        elif fault != Fault.LOSE_ANSWER:
            connection.sendall(answer)
            return fault != Fault.CLOSE
        return False

    def _forward(self, method: str, headers: dict[str, str], seen: Seen, timeout: Optional[float]) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(self.node, timeout=timeout)) as node:
            node.request(method, seen.target, seen.body, headers)
            try:
                response = node.getresponse()
            except socket.timeout:
                return _text(504, b"the server did not answer in time")
            body, fields = response.read(), response.headers
            if response.chunked:
                del fields["Transfer-Encoding"]
                fields["Content-Length"] = str(len(body))
            lines = [f"HTTP/1.1 {response.status} -", *(f"{name}: {value}" for name, value in fields.items())]
            return "\r\n".join([*lines, "", ""]).encode() + body


def _bound(port: int) -> socket.socket:
    bound = socket.socket()
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    bound.bind(("127.0.0.1", port))
    return bound


def _text(status: int, text: bytes) -> bytes:
    return b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (status, len(text), text)
