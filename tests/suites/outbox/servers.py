"""The real servers that the outbox is tested with."""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import psycopg
from dsync_client import Client, Error, Unavailable

T = TypeVar("T")

INSTALLER = Path(__file__).parents[2] / "scripts/servers"
#: Only a failing test waits this long.
TIMEOUT = 300


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first true result of `probe`. A server that is starting or electing a leader is asked again."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        with contextlib.suppress(Unavailable, psycopg.OperationalError):
            if result := probe():
                return result
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def postgresql() -> Iterator[str]:
    """Runs a server that listens only on a Unix socket, and yields its connection string."""
    # Not in TMPDIR, which may be closed to other users, or too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="dsync-outbox-", dir="/tmp") as folder:
        options: dict[str, Any] = {"cwd": folder, "env": {}}
        variables = dict(os.environ)
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root. Other users cannot read root's cache, and an installation cannot be moved.
            variables["XDG_CACHE_HOME"] = folder
            nobody = pwd.getpwnam("nobody")
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)
            options.update(user=nobody.pw_uid, group=nobody.pw_gid, extra_groups=[])
        programs = Path(subprocess.check_output([INSTALLER, "postgresql"], env=variables, text=True, umask=0o022).strip())
        initdb = ["--pgdata=data", "--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.run([programs / "initdb", *initdb], check=True, stdout=subprocess.DEVNULL, **options)
        settings = ["-D", "data", "-k", folder, "-c", "listen_addresses=", "-c", "fsync=off"]
        with subprocess.Popen([programs / "postgres", *settings], **options) as server:
            try:
                url = f"host={folder} user=postgres"
                until("PostgreSQL accepts connections", lambda: psycopg.connect(url)).close()
                yield url
            finally:
                server.send_signal(signal.SIGQUIT)


class Cluster:
    """Three nodes with all roles and a secret. Its clients have the role `writer`, as an application would."""

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.cleanup = folder, cleanup
        self.addresses = {name: self._reserve_address() for name in ("n1", "n2", "n3")}
        self.endpoints = ",".join(self.addresses.values())
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        subprocess.run([self._dsctl_path(), "init", "--secret", "secret", "--no-context"], cwd=folder, env={}, check=True)
        self.start_missing_nodes()
        until("the cluster is founded", self._found)
        token = until("a token is created", self._create_token)["token"]
        authority = self.dsctl("context", "export")["access"]["authorities"][0]
        until("all nodes accept the token", lambda: self._all_accept(token, authority))
        self.variables = {"DSCTL_ENDPOINTS": self.endpoints, "DSCTL_TOKEN": token, "DSCTL_AUTHORITY": authority}
        self.client = Client(self.addresses.values(), token=token, authority=authority, timeout=TIMEOUT)
        cleanup.callback(self.client.close)

    def start_missing_nodes(self) -> None:
        for name, address in self.addresses.items():
            if name in self.nodes:
                continue
            host, port = address.split(":")
            settings = {
                "NODE_TYPE": "all",
                "NODE_ID": name,
                "NODE_HOST": host,
                "NODE_PORT": port,
                "JOIN": self.endpoints,
                "DATA_DIR": name,
                "CLUSTER_SECRET_FILE": "secret",
                # Leaves about 11 MiB for jobs, which a test can fill quickly.
                "MAX_MEMORY_BYTES": "64MiB",
            }
            node = self.nodes[name] = subprocess.Popen([os.environ["DSYNC_DSD"]], cwd=self.folder, env=settings)
            self.cleanup.callback(node.wait)
            self.cleanup.callback(node.kill)
        until("all nodes listen", lambda: all(map(self._is_listening, self.nodes)))

    def kill(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.kill()
        node.wait()

    def queue_leader(self) -> str:
        return str(self.dsctl("raft", "leader", "--role", "queue")["leader"]["node"])

    def dsctl(self, *arguments: str) -> Any:
        """Runs dsctl as an administrator until it succeeds, and returns its JSON output.

        On a busy machine, a command can find no leader or no majority for a moment.
        """
        return until(f"dsctl {' '.join(arguments)} succeeds", lambda: self._try_dsctl(*arguments))

    def _try_dsctl(self, *arguments: str) -> Any:
        variables = {
            "HOME": str(self.folder),
            "CLUSTER_SECRET_FILE": "secret",
            "DSCTL_ENDPOINTS": self.endpoints,
            "DSCTL_TIMEOUT": f"{TIMEOUT}s",
        }
        command = [str(self._dsctl_path()), *arguments, "-o", "json"]
        result = subprocess.run(command, cwd=self.folder, env=variables, stdout=subprocess.PIPE)
        return json.loads(result.stdout) if result.returncode == 0 else None

    def _found(self) -> bool:
        # An attempt that timed out may have taken effect, and then every later one is refused.
        roles = ("lock", "queue", "cache")
        return bool(self._try_dsctl("cluster", "init")) or all(self._try_dsctl("raft", "leader", "--role", one) for one in roles)

    def _create_token(self) -> Any:
        # A failed attempt may have stored its token on some nodes, so each attempt needs a new name.
        return self._try_dsctl("token", "create", f"shop-{time.monotonic_ns()}", "--role", "writer")

    def _all_accept(self, token: str, authority: str) -> bool:
        try:
            for address in self.addresses.values():
                with contextlib.closing(Client(address, token=token, authority=authority)) as client:
                    client.holders("any")
        except Error as error:
            if error.code != "denied":
                raise
            return False
        return True

    @staticmethod
    def _dsctl_path() -> Path:
        return Path(os.environ["DSYNC_DSD"]).with_name("dsctl")

    def _is_listening(self, name: str) -> bool:
        assert self.nodes[name].poll() is None, f"node {name} has exited"
        host, port = self.addresses[name].split(":")
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection((host, int(port))):
            return True
        return False

    def _reserve_address(self) -> str:
        # While this socket is bound, the kernel gives its port to no other test, even if the node is down.
        reservation = self.cleanup.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reservation.getsockname()[1]}"
