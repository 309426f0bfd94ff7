"""Three closed nodes on loopback, and the programs that a test runs against them."""

import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import redis

HERE = Path(__file__).parent
PROGRAMS = Path(os.environ.get("PROGRAMS", HERE.parents[2] / "target/debug")).resolve()
PATIENCE_SECONDS = 120


def wait_until(condition: Callable[[], object], explain: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, explain()
        time.sleep(0.05)


def _free_ports() -> Iterator[int]:
    # Below the range of outgoing connections, so that a node finds its port free when it restarts.
    for port in range(random.randrange(20_000, 29_000), 32_000):
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port


free_port = _free_ports().__next__


class Cluster:
    def __init__(self, folder: Path, settings: dict[str, str] | None = None) -> None:
        self.folder = folder
        self._settings = settings or {}
        self.ca = folder / "dsync.pem"
        self.ports = [free_port() for _ in range(3)]
        self.tokens: dict[str, str] = {}
        self._addresses = [f"127.0.0.1:{port}" for port in self.ports]
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}
        self._secret = {"CLUSTER_SECRET_FILE": str(folder / "secret")}
        # HOME is replaced so that dsctl reads no context of the user.
        self.dsctl_environment = {**self._secret, "HOME": str(folder), "DSCTL_ENDPOINTS": ",".join(self._addresses)}

    def found(self) -> None:
        self.dsctl("init", "--secret", str(self.folder / "secret"), "--no-context", "--quiet")
        self._start_missing_nodes()
        self.dsctl("cluster", "init", "--timeout", "60s")
        self.ca.write_text(self.dsctl("ca"))
        for role in ("writer", "admin"):
            self.tokens[role] = self.dsctl("token", "create", role, "--role", role, "--quiet", "-o", "name").strip()

    def reset(self) -> None:
        """Undoes what the previous test has done."""
        self.restart()
        self.dsctl("cache", "set-policy", "evict")
        with self.connect(self.leader(), role="admin") as client:
            client.flushall()

    def restart(self) -> None:
        """Starts the nodes that were killed, and waits until all serve."""
        self._start_missing_nodes()
        self.dsctl("cluster", "wait", "--for", "all-up", "--timeout", "60s")

    def freeze(self, node: int, seconds: float) -> None:
        self._nodes[node].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self._nodes[node].send_signal(signal.SIGCONT)

    def stop(self) -> None:
        for node in list(self._nodes):
            self.kill(node)

    def kill(self, node: int) -> None:
        process = self._nodes.pop(node)
        process.kill()
        process.wait()

    def dsctl(self, *words: str) -> str:
        return subprocess.check_output([PROGRAMS / "dsctl", *words], env=self.dsctl_environment, text=True)

    def leader(self) -> int:
        answer = json.loads(self.dsctl("raft", "leader", "--role", "cache", "-o", "json"))
        return self._addresses.index(answer["leader"]["address"])

    def url(self, node: int, role: str = "writer") -> str:
        return f"rediss://:{self.tokens[role]}@{self._addresses[node]}/0"

    def connect(self, node: int, role: str = "writer", db: int = 0) -> redis.Redis:
        return redis.Redis("127.0.0.1", self.ports[node], db, self.tokens[role], ssl=True, ssl_ca_certs=str(self.ca))

    def _start_missing_nodes(self) -> None:
        common = {**self._secret, "NODE_TYPE": "all", "NODE_HOST": "127.0.0.1", "JOIN": ",".join(self._addresses)}
        for node in {0, 1, 2} - self._nodes.keys():
            own = {"NODE_ID": f"n{node}", "NODE_PORT": str(self.ports[node]), "DATA_DIR": f"n{node}"}
            with (self.folder / f"n{node}.log").open("a") as log:
                self._nodes[node] = subprocess.Popen(
                    [PROGRAMS / "dsd"], env=common | self._settings | own, cwd=self.folder, stdout=log, stderr=log
                )


class Site:
    """Runs programs, which find the two followers in REDIS_URL and OTHER_REDIS_URL."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.leader = cluster.leader()
        self.followers = sorted({0, 1, 2} - {self.leader})
        self._processes: list[subprocess.Popen[str]] = []
        self._done = folder / "done"
        self._done.touch()
        self.environment = os.environ | {
            "REDIS_URL": cluster.url(self.followers[0]),
            "OTHER_REDIS_URL": cluster.url(self.followers[1]),
            # OpenSSL reads this, so no program needs a setting of its own for the certificate.
            "SSL_CERT_FILE": str(cluster.ca),
            "NODE_EXTRA_CA_CERTS": str(cluster.ca),
            "NODE_PATH": "/usr/share/nodejs",
            "PYTHONPATH": str(HERE / "queues"),
            "DONE": str(self._done),
        }

    def run(self, *command: str | Path) -> str:
        return subprocess.check_output(command, env=self.environment, cwd=self.folder, text=True, timeout=PATIENCE_SECONDS)

    def start(self, *command: str | Path, node: int, is_piped: bool = False) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            command,
            env=self.environment | {"REDIS_URL": self.cluster.url(node)},
            cwd=self.folder,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if is_piped else None,
            start_new_session=True,
        )
        self._processes.append(process)
        return process

    def done(self) -> list[str]:
        """Returns what the jobs have recorded, one line for each run."""
        return self._done.read_text().split()

    def stop(self) -> None:
        for process in self._processes:
            # The whole group, because workers fork.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
