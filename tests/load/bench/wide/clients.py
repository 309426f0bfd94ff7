"""The rows of the other interfaces: Rust, HTTP, Python, Go, Node, SQS and dsctl."""

import json
import os
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from headline.stage import run
from headline.systems import installed

from . import resp
from .inputs import Inputs
from .resp import MANY
from .rows import Group, Load, OurLoad, Peer, Row, Turn, in_batches
from .servers import HERE, QUEUE, Dsync, Server
from .timing import expect, repeat

SMALL, LARGE = 100, 10_000
FEATURES = {"lock": "lock and unlock", "push": "push", "job": "whole job", "get": "cache get", "set": "cache set"}
#: The feature, the size of its value, the number of connections, and the interfaces. The clients for Go and Node have no cache,
#: `dsctl bench` has no load that only pushes, and the threads of Python would measure its interpreter lock.
CASES = [
    ("lock", 0, 1, "Rust HTTP Python Go Node"),
    ("lock", 0, MANY, "Rust HTTP Go Node"),
    ("push", SMALL, 1, "Python SQS"),
    ("push", SMALL, MANY, "HTTP Go Node"),
    ("job", SMALL, 1, "Rust Python SQS"),
    ("job", SMALL, MANY, "Rust HTTP Go Node"),
    ("job", LARGE, 1, "Rust HTTP Python Go Node SQS"),
    ("get", SMALL, 1, "Rust Python"),
    ("get", SMALL, MANY, "Rust HTTP"),
    ("get", LARGE, 1, "Rust HTTP Python"),
    ("set", SMALL, 1, "Rust Python"),
    ("set", SMALL, MANY, "Rust HTTP"),
    ("set", LARGE, 1, "Rust HTTP Python"),
]


@dataclass(frozen=True)
class Case:
    inputs: Inputs
    feature: str
    size: int
    clients: int

    def __str__(self) -> str:
        size = f" of {self.size} bytes" if self.size else ""
        return f"{FEATURES[self.feature]}{size}, {'one connection' if self.clients == 1 else f'{self.clients} connections'}"

    def run_loop(self, server: Server, *command: object, **variables: str) -> str:
        """Runs one of the programs in this folder."""
        # wrk stops in the middle of its operations, so each run has its own locks, and recognizes its own jobs.
        unique = uuid.uuid4().hex[:12]
        key, value = self.inputs.prefix + unique, unique + self.inputs.value(self.size)[len(unique) :]
        if self.feature == "get":
            expect(server.cli("SET", key, value), "OK")
        if self.feature in ("push", "job"):
            server.purge()
        connection = {"DSCTL_ENDPOINTS": server.endpoints, "DSCTL_TOKEN": server.token, "BENCH_CA_FILE": str(server.ca)}
        data = {"BENCH_KEY": key, "BENCH_QUEUE": QUEUE, "BENCH_VALUE": value, "BENCH_CA": server.ca.read_text()}
        return run(*command, env={"PATH": os.environ["PATH"], "HOME": str(server.folder), **connection, **data, **variables})

    def loop(self, server: Server, *command: object, **variables: str) -> Turn:
        return lambda: float(self.run_loop(server, *command, **variables).split()[-1])

    def wrk(self, server: Server) -> tuple[object, ...]:
        options = ("--threads", 1, "--connections", self.clients, "--duration", "300s", "--timeout", "30s")
        return ("wrk", *options, "--script", HERE / "http.lua", f"https://127.0.0.1:{server.port}", "--", self.feature)

    def http(self, server: Dsync) -> Turn:
        return self.loop(server, *self.wrk(server), self.inputs.seconds)

    def python(self, client: str, environment: str, server: Server) -> Turn:
        own = server.programs / "python" if isinstance(server, Dsync) else ""
        path = os.pathsep.join(map(str, filter(None, (HERE.parent, own, HERE.parents[3] / "shared/python/src"))))
        command = (installed(environment) / "python", "-m", "wide.loop", self.feature, self.inputs.seconds, client)
        compiled = str(server.folder.parent / "pycache")
        return self.loop(server, *command, PYTHONPATH=path, PYTHONPYCACHEPREFIX=compiled, AWS_EC2_METADATA_DISABLED="true")

    def go(self, server: Dsync) -> Turn:
        program = server.folder / "go-loop"
        if not program.exists():
            run(installed("go") / "go", "build", "-C", HERE / "go", "-buildvcs=false", "-o", program, ".")
        return self.loop(server, program, self.feature, self.inputs.seconds, self.clients)

    def node(self, server: Dsync) -> Turn:
        return self.loop(server, "node", HERE / "node/loop.mjs", self.feature, self.inputs.seconds, self.clients)

    def rust(self, server: Dsync) -> Turn:
        cache = ("cache", "--size", self.size, "--keys", self.inputs.vary(100), "--reads")
        load = {"lock": ("lock",), "job": ("queue", "--size", self.size), "get": (*cache, 100), "set": (*cache, 0)}[self.feature]
        timing = ("--warmup", "100ms", "--duration", f"{self.inputs.seconds * 1000:.0f}ms")
        options = ("--clients", self.clients, "--connections", self.clients, *timing, "--slo", "errors=0", "-o", "json")
        return lambda: float(json.loads(server.dsctl("bench", *load, *options))["rate"])

    def redis(self) -> Load:
        """The commands that do the same in Redis. Those of a lock or a job are sent together, which favours Redis."""
        if self.feature in ("get", "set"):
            return (resp.reads if self.feature == "get" else resp.writes)(self.inputs, self.size, self.clients)
        key, value = self.inputs.any_key, self.inputs.value(self.size)
        push = ("LPUSH", QUEUE, value)
        commands: dict[str, list[tuple[str, ...]]] = {
            "lock": [("SET", key, "owner", "NX", "PX", "30000"), ("DEL", key)],
            "push": [push],
            "job": [push, ("LMOVE", QUEUE, "running", "RIGHT", "LEFT"), ("LTRIM", "running", "1", "-1")],
        }
        return resp.load(self.inputs, *commands[self.feature], keys=MANY, clients=self.clients, before=Server.purge)

    def rows(self, interfaces: list[str]) -> Iterator[Row]:
        redis = Peer("Redis", "Redis", self.redis())
        native = Peer("dsync, Rust", "dsync", self.rust) if "Rust" in interfaces else redis
        redis_py = Peer("redis-py", "Redis", partial(self.python, "redis-py", "redis-clients"))
        loads: dict[str, tuple[OurLoad, Peer]] = {
            "Rust": (self.rust, redis),
            "HTTP": (self.http, native),
            "Python": (partial(self.python, "dsync", "redis-clients"), redis_py),
            "Go": (self.go, native),
            "Node": (self.node, native),
            "SQS": (partial(self.python, "boto3", "sqs-clients"), native if native is not redis else redis_py),
        }
        return (Row(f"{name}: {self}", *loads[name]) for name in interfaces)


def commands(inputs: Inputs) -> Iterator[Group]:
    """Each operation of dsctl is a whole process, unless it reads many jobs."""
    size = inputs.vary(SMALL)
    key, value = inputs.key(0), inputs.value(size)

    def row(name: str, ours: OurLoad, peer: str, theirs: Load) -> Group:
        return Group([Row(f"dsctl: `{name}`", ours, Peer(peer, "Redis", theirs))])

    def processes(start: Callable[[], object], server: Server) -> Turn:
        resp.fill_keys(inputs, server, 1, size)
        return lambda: repeat(inputs.seconds, start)

    def single(name: str, ours: tuple[str, ...], theirs: tuple[str, ...]) -> Group:
        return row(
            name,
            lambda server: processes(partial(server.dsctl, *name.split()[:2], *ours), server),
            f"`redis-cli {theirs[0]}`",
            lambda server: processes(partial(server.cli, *theirs), server),
        )

    def push(server: Dsync) -> Turn:
        return in_batches(inputs.seconds, 5000, partial(server.push_lines, value), lambda _: server.purge())

    def work(server: Dsync) -> Turn:
        def drain(_: int) -> None:
            # A drain fails unless all its jobs succeed.
            server.dsctl("queue", "work", QUEUE, "-c", 4, "--drain", "--", "true")

        return in_batches(inputs.seconds, 200, drain, partial(server.push_lines, value))

    def xargs(_: Server) -> Turn:
        return in_batches(inputs.seconds, 200, lambda count: run("xargs", "-P4", "-n1", "true", input=f"{value}\n" * count))

    yield single("lock run -- true", (key, "--", "true"), ("SET", key, "owner", "PX", "30000"))
    yield single("queue push", (QUEUE, value), ("LPUSH", QUEUE, value))
    yield single("cache get", (key,), ("GET", key))
    yield single("cache set", (key, value), ("SET", key, value))
    yield row("queue push --lines", push, "`redis-cli --pipe`", partial(resp.mass_insertion, inputs, size))
    yield row("queue work -c 4 -- true", work, "`xargs -P4`", xargs)


def groups(inputs: Inputs) -> Iterator[Group]:
    for feature, size, clients, interfaces in CASES:
        yield Group(list(Case(inputs, feature, inputs.vary(size), clients).rows(interfaces.split())))
    yield from commands(inputs)
