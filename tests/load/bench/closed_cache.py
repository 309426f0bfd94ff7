"""Measures the cache on three closed nodes with all roles. The builds run in turns, and each measurement starts new nodes.

pauses    The longest read and the longest write at the surviving nodes, when another node is killed or stopped.
capacity  How many values a node of 512 MiB keeps, and its peak resident memory while the full cache is written to.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import signal
import socket
import ssl
import sys
import tempfile
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median

from headline.stage import SETTLE_SECONDS, Stage, number, run

Command = tuple[str, ...]
#: The results of one measurement by their names, which include the unit.
Figures = dict[str, float]

TIMEOUT_SECONDS = 30
#: How long the probes continue after the node has exited. Requests that are still waiting then are measured to their end.
OBSERVED_SECONDS = 5
PROBE_INTERVAL_SECONDS = 0.01
#: With the directory, a pause depends on the home of the key, so each probe needs keys of all homes.
PROBE_KEYS = 30
PROBES: dict[str, Callable[[int], Command]] = {
    "hit": lambda at: ("GET", f"present:{at % PROBE_KEYS}"),
    # Each miss has a new key, because the directory also keeps copies of missing keys.
    "miss": lambda _: ("GET", f"absent:{uuid.uuid4()}"),
    "write": lambda at: ("SET", f"written:{at % PROBE_KEYS}", "x" * 100),
}

#: The budget that a node chooses by itself when its container is limited to 512 MiB.
MEMORY_BUDGET = (512 << 20) * 90 // 100
VALUE = "x" * 1000
WRITERS, PIPELINE, PIPELINES_PER_STEP = 12, 16, 50


def encode(commands: Iterable[Command]) -> str:
    return "".join(f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands)


class Connection:
    """A connection with the Redis protocol over TLS."""

    def __init__(self, port: int, context: ssl.SSLContext, token: str, *, nodelay: bool = True) -> None:
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, nodelay)
        self._socket = context.wrap_socket(plain, server_hostname="127.0.0.1")
        self._replies = self._socket.makefile("rb")
        self.call(("AUTH", token))

    def close(self) -> None:
        self._replies.close()
        self._socket.close()

    def pipeline(self, commands: Sequence[Command]) -> list[bytes]:
        """Returns the first line of each reply."""
        self._socket.sendall(encode(commands).encode())
        return [self._read_reply() for _ in commands]

    def call(self, command: Command) -> tuple[bytes, int]:
        """Repeats a command until it succeeds. Returns the first line of its reply, and the number of errors before it."""
        deadline, errors = time.monotonic() + TIMEOUT_SECONDS, 0
        while (reply := self.pipeline([command])[0]).startswith(b"-"):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{command[0]} keeps failing: {reply.decode()}")
            errors += 1
            time.sleep(PROBE_INTERVAL_SECONDS)
        return reply, errors

    def _read_reply(self) -> bytes:
        line = self._replies.readline().strip()
        if not line:
            raise ConnectionError("the node closed the connection")
        if line.startswith(b"$") and line != b"$-1":
            self._replies.read(int(line[1:]) + 2)
        elif line.startswith(b"*"):
            for _ in range(int(line[1:])):
                self._read_reply()
        return line


class Cluster:
    def __init__(self, stage: Stage, programs: Path, settings: dict[str, str], route: Callable[[int], int] | None = None) -> None:
        """`route` maps the port of a node to the port at which the other nodes reach it."""
        self._cleanup = stage.cleanup
        self.ports, self.metrics_ports = stage.ports(3), stage.ports(3)
        self._addresses = [f"127.0.0.1:{route(port) if route else port}" for port in self.ports]
        join, secret = ",".join(self._addresses), {"CLUSTER_SECRET_FILE": str(stage.folder / "secret")}
        # HOME is replaced so that dsctl reads no context of the user.
        self.dsctl = partial(run, programs / "dsctl", env={**secret, "HOME": str(stage.folder), "DSCTL_ENDPOINTS": join})
        self.dsctl("init", "--secret", stage.folder / "secret", "--no-context", "--quiet")
        common = {"NODE_TYPE": "all", "NODE_HOST": "127.0.0.1", "JOIN": join, "LOG_LEVEL": "warn", **secret, **settings}
        self.pids: list[int] = []
        for at, port in enumerate(self.ports):
            own = {"NODE_ID": f"n{at}", "NODE_PORT": str(port), "DATA_DIR": f"n{at}"}
            addresses = {"NODE_ADVERTISE": self._addresses[at], "METRICS_ADDR": f"127.0.0.1:{self.metrics_ports[at]}"}
            self.pids.append(stage.start(programs / "dsd", env={**common, **own, **addresses}))
        self.dsctl("cluster", "init", "--timeout", "60s")
        self.dsctl("cluster", "wait", "--for", "all-up", "--timeout", "60s")
        self.ca = self.dsctl("ca")
        self._context = ssl.create_default_context(cadata=self.ca)
        self.token = self.dsctl("token", "create", "bench", "--role", "admin", "--quiet", "-o", "name").strip()

    def leader(self, role: str = "cache") -> int:
        answer = json.loads(self.dsctl("raft", "leader", "--role", role, "-o", "json"))
        return self._addresses.index(answer["leader"]["address"])

    def connect(self, node: int) -> Connection:
        connection = Connection(self.ports[node], self._context, self.token)
        self._cleanup.callback(connection.close)
        return connection


@contextmanager
def temporary_stage() -> Iterator[Stage]:
    """Prints the logs of its servers after an error."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        try:
            yield Stage(Path(folder), cleanup)
        except Exception as error:
            logs = "".join(log.read_text()[-2000:] for log in Path(folder).glob("servers.log"))
            print(logs, getattr(error, "stderr", ""), file=sys.stderr)
            raise


@contextmanager
def cluster(programs: Path, **settings: str) -> Iterator[Cluster]:
    with temporary_stage() as stage:
        yield Cluster(stage, programs, settings)


def probe(connection: Connection, command: Callable[[int], Command], stop: threading.Event) -> tuple[float, int]:
    """Returns the seconds of the longest request, including its retries, and the number of errors."""
    longest, errors = 0.0, 0
    for at in itertools.count():
        if stop.wait(PROBE_INTERVAL_SECONDS):
            break
        started = time.monotonic()
        errors += connection.call(command(at))[1]
        longest = max(longest, time.monotonic() - started)
    return longest, errors


def pauses(programs: Path, *, of_leader: bool, fault: signal.Signals | None) -> Figures:
    with cluster(programs) as nodes:
        writer = nodes.connect(0)
        for at in range(PROBE_KEYS):
            writer.call(("SET", f"present:{at}", "x" * 100))
        time.sleep(SETTLE_SECONDS)
        victim = (nodes.leader() + (0 if of_leader else 1)) % 3
        probes = [(name, nodes.connect(node)) for name in PROBES for node in range(3) if node != victim]
        # With the directory, the first read of a key makes the copy that later reads hit.
        for name, connection in probes:
            connection.pipeline([PROBES[name](at) for at in range(PROBE_KEYS)])
        stop = threading.Event()
        with ThreadPoolExecutor(len(probes)) as pool:
            running = [(name, pool.submit(probe, connection, PROBES[name], stop)) for name, connection in probes]
            try:
                time.sleep(0.5)
                if fault:
                    os.kill(nodes.pids[victim], fault)
                    # The stage reaps the process later.
                    os.waitid(os.P_PID, nodes.pids[victim], os.WEXITED | os.WNOWAIT)
                time.sleep(OBSERVED_SECONDS)
            finally:
                stop.set()
        results = [(name, *future.result()) for name, future in running]
    longest = {f"{name}_ms": 1000 * max(seconds for kind, seconds, _ in results if kind == name) for name in PROBES}
    return {**longest, "errors": sum(errors for _, _, errors in results)}


def write_new_keys(connection: Connection, numbers: Iterator[int]) -> int:
    """Returns the number of writes that were refused."""
    refused = 0
    for _ in range(PIPELINES_PER_STEP):
        replies = connection.pipeline([("SET", f"key:{next(numbers):012}", VALUE) for _ in range(PIPELINE)])
        refused += sum(reply.startswith(b"-") for reply in replies)
    return refused


def capacity(programs: Path) -> Figures:
    with cluster(programs, MAX_MEMORY_BYTES=str(MEMORY_BUDGET), CACHE_EVICT="0") as nodes, ThreadPoolExecutor(WRITERS) as pool:
        writers = [nodes.connect(at % 3) for at in range(WRITERS)]
        writers[0].call(("SET", "ready", "1"))
        write = partial(write_new_keys, numbers=itertools.count())
        sizes: list[int] = []
        written = refused = 0
        # The cache is filled once and then replaced twice, so that the peak includes snapshots of a full cache.
        while not sizes or written < 3 * sizes[-1]:
            refused += sum(pool.map(write, writers))
            written += WRITERS * PIPELINES_PER_STEP * PIPELINE
            sizes.append(int(writers[0].call(("DBSIZE",))[0][1:]))
        peak_kib = max(number(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()) for pid in nodes.pids)
    # Keys are evicted in batches, so the size of a full cache varies.
    return {"values": median(sizes[len(sizes) // 2 :]), "peak_MiB": peak_kib / 1024, "written": written, "errors": refused}


SECTIONS: dict[str, dict[str, Callable[[Path], Figures]]] = {
    "pauses": {
        "no fault": partial(pauses, of_leader=False, fault=None),
        "follower killed": partial(pauses, of_leader=False, fault=signal.SIGKILL),
        "leader killed": partial(pauses, of_leader=True, fault=signal.SIGKILL),
        "follower stopped": partial(pauses, of_leader=False, fault=signal.SIGTERM),
        "leader stopped": partial(pauses, of_leader=True, fault=signal.SIGTERM),
    },
    "capacity": {"node of 512 MiB": capacity},
}


def print_row(label: str, row: str, build: str, figures: Figures) -> None:
    text = " ".join(f"{name}={value:.0f}" for name, value in figures.items())
    print(f"{label:8} {row:17} {text:56} {build}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("section", choices=SECTIONS)
    parser.add_argument("programs", type=Path, help="the folder of dsd and dsctl")
    parser.add_argument("beside", type=Path, nargs="*", help="folders of other builds")
    parser.add_argument("--rounds", type=int, required=True)
    args = parser.parse_args()
    builds = {"dsync": args.programs, **{str(folder): folder for folder in args.beside}}
    results: dict[tuple[str, str], list[Figures]] = defaultdict(list)
    for turn in range(args.rounds):
        for row, measure in SECTIONS[args.section].items():
            for build, programs in builds.items():
                figures = measure(programs.resolve())
                print_row(f"round {turn + 1}", row, build, figures)
                results[row, build].append(figures)
    for (row, build), rounds in results.items():
        print_row("median", row, build, {name: median(figures[name] for figures in rounds) for name in rounds[0]})


if __name__ == "__main__":
    main()
