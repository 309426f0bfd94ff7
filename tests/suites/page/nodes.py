"""Real nodes for the page to show. DSYNC_PROGRAMS is the folder with dsd and dsctl."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import secrets
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from browser import PATIENCE

PROGRAMS = Path(os.environ.get("DSYNC_PROGRAMS", Path(__file__).parents[3] / "target/debug"))


class Node:
    """The HTTP routes of one node."""

    def __init__(self, address: str, token: str | None = None) -> None:
        self.address, self.token = address, token
        self.page = f"{'https' if token else 'http'}://{address}/"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # It is a node that the test has just started.
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))

    def ask(self, route: str, name: str = "", body: bytes | None = None, **query: object) -> dict[str, Any]:
        """The answer of a route, or its problem. With a body it is a POST."""
        path = f"{route}/{urllib.parse.quote(name, safe='')}" if name else route
        address = f"{self.page}v1/{path}?{urllib.parse.urlencode(query, quote_via=urllib.parse.quote)}"
        request = urllib.request.Request(address, body, {"Authorization": f"Bearer {self.token}"} if self.token else {})
        try:
            with self.opener.open(request, timeout=PATIENCE) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as problem:
            with problem:
                return dict(json.load(problem))

    def do(self, route: str, name: str = "", body: str = "", **query: object) -> dict[str, Any]:
        """A change that must succeed."""
        answer = self.ask(route, name, body.encode(), **query)
        assert "kind" in answer, answer
        return answer

    def add_elements(self, *words: str) -> None:
        """Sends a Redis command that replies with a number."""
        host, port = self.address.split(":")
        command = f"*{len(words)}\r\n" + "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in words)
        with socket.create_connection((host, int(port)), PATIENCE) as connection:
            connection.sendall(command.encode())
            reply = connection.recv(1024)
        assert reply.startswith(b":"), reply

    def bury(self, queue: str, errors: dict[str, str], payload: str = "to ann") -> None:
        """Makes a dead letter for each id, with its error."""
        for job, error in errors.items():
            self.do("queue/push", queue, payload, id=job, priority=9)
            (popped,) = self.do("queue/pop", queue, owner="worker-1")["items"]
            self.do("queue/reject", queue, receipt=popped["receipt"], error=error)

    def wait_until_ready(self) -> None:
        """Returns when it serves."""
        end = time.monotonic() + PATIENCE
        while True:
            try:
                with self.opener.open(f"{self.page}readyz", timeout=PATIENCE):
                    return
            except OSError:
                assert time.monotonic() < end, f"{self.address} does not become ready"
                time.sleep(0.1)


@contextlib.contextmanager
def dev(*flags: str) -> Iterator[Node]:
    """Runs `dsd dev`, and gives its first node."""
    command, pipe = [str(PROGRAMS / "dsd"), "dev", "--free-ports", "--json", "--until-eof", *flags], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as process:
        assert process.stdout
        yield Node(json.loads(process.stdout.readline())["lock"][0])


def free_address() -> str:
    """One that nothing listens on now."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


class Cluster:
    """Nodes in processes of their own, named `lock-1` and so on."""

    def __init__(self, folder: Path, names: tuple[str, ...], *, closed: bool) -> None:
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.settings = {"STORE": "raft", "NODE_HOST": "127.0.0.1", "LOG_LEVEL": "warn"}
        token = None
        if closed:
            self.settings |= {
                "CLUSTER_SECRET": base64.b64encode(secrets.token_bytes(32)).decode(),
                "TOKENS_FILE": str(folder / "tokens"),
            }
            (folder / "tokens").touch()
            token = self.token("create", "root", "--role", "admin", "-o", "name")
        self.nodes = {name: Node(free_address(), token) for name in names}

    def token(self, *arguments: str) -> str:
        """Runs `dsctl token`."""
        command = [str(PROGRAMS / "dsctl"), "token", *arguments, "--file", str(self.folder / "tokens")]
        return subprocess.run(
            command, env=self.settings, cwd=self.folder, check=True, capture_output=True, text=True
        ).stdout.strip()

    def start(self, name: str) -> None:
        """Starts a node, with the files that it had."""
        role = name.split("-", maxsplit=1)[0]
        others = {other: node.address for other, node in self.nodes.items() if other != name}
        own = {
            "NODE_ID": name,
            "NODE_PORT": self.nodes[name].address.split(":")[1],
            "DATA_DIR": str(self.folder / name),
            "PEER_ADDRESSES": ",".join(at for other, at in others.items() if other.startswith(role)),
            "CLUSTER_ADDRESSES": ",".join(at for other, at in others.items() if not other.startswith(role)),
        }
        self.processes[name] = subprocess.Popen(
            [PROGRAMS / "dsd", "--node-type", role], env=self.settings | own, cwd=self.folder, stdout=subprocess.DEVNULL
        )

    def kill(self, name: str) -> None:
        """Ends a node without warning."""
        process = self.processes.pop(name)
        process.kill()
        process.wait()


@contextlib.contextmanager
def cluster(*names: str, closed: bool = False) -> Iterator[Cluster]:
    """Runs these nodes for the time of a `with` block."""
    with tempfile.TemporaryDirectory() as folder:
        nodes = Cluster(Path(folder), names, closed=closed)
        try:
            for name in names:
                nodes.start(name)
            for node in nodes.nodes.values():
                node.wait_until_ready()
            yield nodes
        finally:
            for name in list(nodes.processes):
                nodes.kill(name)
