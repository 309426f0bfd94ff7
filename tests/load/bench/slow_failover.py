"""Measures failover beside etcd, while the syncs of one follower are delayed.

Usage: slow_failover.py PROGRAMS ROUNDS

Each round starts three nodes with default timers, delays one follower with strace, and kills the leader. The result is
the time until the other follower acknowledges a write. A new write starts every 50 ms, so no client timeout is measured.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

DELAYS_MS = (0, 100, 350, 1000)
TIMEOUT = 30
NODES = [f"127.0.0.1:{port}" for port in (18201, 18202, 18203)]
PEERS = [f"http://127.0.0.1:{port}" for port in (18211, 18212, 18213)]


def post(node: int, path: str, body: bytes = b"") -> dict[str, Any]:
    with urllib.request.urlopen(f"http://{NODES[node]}{path}", body, TIMEOUT) as answer:
        return dict(json.load(answer))


class Dsync:
    def __init__(self, programs: Path) -> None:
        self.programs = programs

    def command(self, node: int, folder: Path) -> list[str]:
        host, port = NODES[node].split(":")
        settings = [f"NODE_ID=n{node}", f"NODE_HOST={host}", f"NODE_PORT={port}", f"DATA_DIR={folder}", f"JOIN={','.join(NODES)}"]
        return ["env", "NODE_TYPE=all", *settings, str(self.programs / "dsd")]

    def dsctl(self, *arguments: str) -> bytes:
        return subprocess.check_output([self.programs / "dsctl", "-e", ",".join(NODES), *arguments])

    def found(self) -> None:
        self.dsctl("cluster", "init", "--timeout", "30s")

    def leader(self) -> int:
        return NODES.index(json.loads(self.dsctl("raft", "leader", "--role", "lock", "-o", "json"))["leader"]["address"])

    def write(self, node: int) -> None:
        post(node, f"/v1/lock/acquire/{uuid.uuid4()}?ttl=60s")


class Etcd:
    def command(self, node: int, folder: Path) -> list[str]:
        members = ",".join(f"n{number}={url}" for number, url in enumerate(PEERS))
        clients = [f"--{option}-client-urls=http://{NODES[node]}" for option in ("listen", "advertise")]
        peers = [f"--{option}-peer-urls={PEERS[node]}" for option in ("listen", "initial-advertise")]
        return ["etcd", f"--name=n{node}", f"--data-dir={folder}", f"--initial-cluster={members}", *clients, *peers]

    def found(self) -> None:
        """The members of etcd form their cluster by themselves."""

    def leader(self) -> int:
        statuses = [post(node, "/v3/maintenance/status", b"{}") for node in range(3)]
        return [status["header"]["member_id"] for status in statuses].index(statuses[0]["leader"])

    def write(self, node: int) -> None:
        post(node, "/v3/kv/put", b'{"key": "aw==", "value": "dg=="}')


def time_to_write(system: Dsync | Etcd, node: int) -> float:
    """Returns the seconds until the node acknowledges a write, or infinity after the timeout."""
    started, served = time.monotonic(), threading.Event()

    def attempt() -> None:
        with suppress(OSError):
            system.write(node)
            served.set()

    while time.monotonic() - started < TIMEOUT:
        threading.Thread(target=attempt, daemon=True).start()
        if served.wait(0.05):
            return time.monotonic() - started
    return float("inf")


def failover(system: Dsync | Etcd, delay_ms: int) -> float:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:

        def spawn(command: list[str]) -> subprocess.Popen[bytes]:
            process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        nodes = [spawn(system.command(node, Path(folder, str(node)))) for node in range(3)]
        system.found()
        if any(time_to_write(system, node) > TIMEOUT for node in range(3)):
            sys.exit(f"{type(system).__name__} did not start")
        leader = system.leader()
        slow, fast = (leader + 1) % 3, (leader + 2) % 3
        # etcd makes its system calls without libc, so a preloaded library could not delay them.
        inject = f"--inject=fsync,fdatasync:delay_enter={max(delay_ms * 1000, 1)}"
        tracer = spawn(["strace", "--follow-forks", "--trace=fsync,fdatasync", inject, f"--attach={nodes[slow].pid}"])
        for _ in range(3):
            system.write(fast)
            time.sleep(1)
        if tracer.poll() is not None:
            sys.exit("strace cannot attach to a node: run this as root")
        nodes[leader].kill()
        return time_to_write(system, fast)


def main() -> None:
    dsync, rounds = Dsync(Path(sys.argv[1]).resolve()), int(sys.argv[2])
    for delay_ms in DELAYS_MS:
        results = [(failover(dsync, delay_ms), failover(Etcd(), delay_ms)) for _ in range(rounds)]
        for column, name in enumerate(("dsync", "etcd")):
            times = [result[column] for result in results]
            summary = f"median {statistics.median(times):.2f} s, {min(times):.2f} to {max(times):.2f}"
            print(f"delay {delay_ms:4} ms  {name:5}  {summary}", flush=True)


if __name__ == "__main__":
    main()
