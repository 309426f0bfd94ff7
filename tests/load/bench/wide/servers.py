"""The systems that are measured. Each one speaks the Redis protocol."""

import ssl
import sys
from collections.abc import Iterable
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path

from closed_cache import Cluster, Command, Connection, encode, temporary_stage
from headline.stage import Stage, run
from headline.systems import start_redis, start_valkey

HERE = Path(__file__).resolve().parent
#: The queue of all loads.
QUEUE = "bench"


class Server:
    def __init__(self, stage: Stage, port: int, token: str = "") -> None:
        """With a token, the server uses TLS, and its authority is in the file `ca`."""
        self.folder, self.port, self.token, self.ca = stage.folder, port, token, stage.folder / "ca.pem"
        self.endpoints = f"127.0.0.1:{port}"
        #: The options of redis-cli and redis-benchmark.
        self.options = ("-p", str(port), *(("--tls", "--cacert", str(self.ca), "-a", token) if token else ()))

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.ca)

    def connect(self, *, nodelay: bool = True) -> Connection:
        return Connection(self.port, self._context, self.token, nodelay=nodelay)

    def cli(self, *words: object, stdin: str = "") -> str:
        return run("redis-cli", "--no-auth-warning", "-e", *self.options, *words, input=stdin).strip()

    def pipe(self, commands: Iterable[Command]) -> None:
        self.cli("--pipe", stdin=encode(commands))

    def purge(self) -> None:
        self.cli("DEL", QUEUE)

    def reset(self) -> None:
        """Removes what earlier rows have written, so that a figure does not depend on the selection of rows."""
        self.cli("FLUSHALL")


class Dsync(Server):
    """Three closed nodes with all roles. `port` is that of a follower."""

    def __init__(self, cleanup: ExitStack, programs: Path, round_trip_ms: int = 0) -> None:
        stage = cleanup.enter_context(temporary_stage())

        def relay(port: int) -> int:
            (front,) = stage.ports(1)
            stage.start(sys.executable, "-B", HERE / "relay.py", front, port, round_trip_ms / 2000)
            return front

        self.programs = programs
        self.cluster = Cluster(stage, programs, {}, relay if round_trip_ms else None)
        self.dsctl = self.cluster.dsctl
        super().__init__(stage, self.cluster.ports[0], self.cluster.token)
        self.ca.write_text(self.cluster.ca)
        self.endpoints = ",".join(f"127.0.0.1:{port}" for port in self.cluster.ports)
        self.dsctl("queue", "create", QUEUE)
        self.reset()

    def push_lines(self, payload: str, count: int) -> None:
        self.dsctl("queue", "push", QUEUE, "--lines", input=f"{payload}\n" * count)

    def purge(self) -> None:
        self.dsctl("queue", "purge", QUEUE, "--confirm", QUEUE)

    def reset(self) -> None:
        # Which node leads must not differ between builds.
        for role in ("lock", "queue", "cache"):
            if self.cluster.leader(role) != 1:
                self.dsctl("raft", "transfer", "n1", "--role", role)
        super().reset()
        self.purge()


def redis(cleanup: ExitStack) -> Server:
    """One Redis with TLS that does not sync."""
    stage = cleanup.enter_context(temporary_stage())
    (port,) = stage.ports(1)
    server, key = Server(stage, port, "bench"), stage.folder / "key.pem"
    # An RSA key would make its handshakes slower than those of dsync.
    algorithm = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")
    names = ("-subj", "/CN=bench", "-addext", "subjectAltName=IP:127.0.0.1")
    run("openssl", "req", "-x509", "-nodes", *algorithm, *names, "-keyout", key, "-out", server.ca)
    tls = ("--tls-port", port, "--tls-cert-file", server.ca, "--tls-key-file", key, "--tls-auth-clients", "no")
    start_redis(stage, "redis-server", "no", "--appendonly", "no", "--requirepass", server.token, *tls)
    return server


def valkey(cleanup: ExitStack) -> Server:
    stage = cleanup.enter_context(temporary_stage())
    return Server(stage, start_valkey(stage))
