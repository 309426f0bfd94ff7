#!/usr/bin/env python3
"""Fills three nodes in containers until they refuse, does to them what needs most memory, and takes everything out.

Usage: tests/suites/rigs/memory.py PROGRAMS [MIB [KIND…]]

PROGRAMS is a folder with dsd and dsctl. Each container has MIB (512) and no swap; the nodes have no setting for their
memory. The kinds of data are jobs, small-jobs, results, locks and keys. Without access to a Docker engine, the test is
skipped and the exit code is 77.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from skips import NOTHING_TESTED, skip

NAME = f"dsync-memory-{os.getpid()}"


def run(*words: str) -> str:
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.returncode}: {done.stderr}")
    return done.stdout


def free_port() -> int:
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        return int(one.getsockname()[1])


class Full(Exception):
    """The nodes refuse more data."""


class Group:
    """Three nodes of one role."""

    def __init__(self, programs: Path, mib: int, role: str) -> None:
        self.programs, self.mib, self.role = programs, mib, role
        self.ports = [(free_port(), free_port()) for _ in range(3)]
        self.addresses = [f"127.0.0.1:{port}" for port, _ in self.ports]
        self.peak = 0

    def dsctl(self, *words: str) -> str:
        return run(str(self.programs / "dsctl"), "-e", ",".join(self.addresses), "--timeout", "5m", *words)

    def post(self, route: str, **body: object) -> Any:  # noqa: ANN401 - JSON
        request = urllib.request.Request(f"http://{self.addresses[0]}/v1/{route}", json.dumps(body).encode())
        request.add_header("Content-Type", "application/json")
        request.add_header("Idempotency-Key", os.urandom(16).hex())
        for _ in range(100):
            try:
                with urllib.request.urlopen(request, timeout=60) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as error:
                said = error.read().decode()
                if "limit_reached" in said or "memory_full" in said:
                    raise Full(said) from None
                if error.code not in (503, 504):
                    raise RuntimeError(f"{route}: {said}") from None
                time.sleep(0.2)
        raise RuntimeError(f"{route}: no answer")

    def create(self, at: int) -> None:
        settings = {
            "NODE_TYPE": self.role,
            "NODE_ID": f"node-{at}",
            "NODE_PORT": self.ports[at][0],
            "METRICS_ADDR": f"127.0.0.1:{self.ports[at][1]}",
            "PEER_ADDRESSES": ",".join(one for one in self.addresses if one != self.addresses[at]),
            "STORE": "raft",
            "DATA_DIR": "/data",
        }
        options = [f"--env={key}={value}" for key, value in settings.items()]
        options += [f"--memory={self.mib}m", f"--memory-swap={self.mib}m", "--network=host", "--volume=/data"]
        run("docker", "run", "--detach", f"--name={NAME}-{at}", *options, NAME, "/dsd")

    def kill(self, at: int) -> None:
        """Kills a node, which nothing else may have done."""
        state = json.loads(run("docker", "inspect", f"{NAME}-{at}"))[0]["State"]
        assert state["Running"], f"node-{at} has ended: {state}"
        status = Path(f"/proc/{state['Pid']}/status").read_text()
        self.peak = max(self.peak, int(status.split("VmHWM:")[1].split()[0]) >> 10)
        run("docker", "kill", f"{NAME}-{at}")

    def remove(self, at: int) -> None:
        subprocess.run(["docker", "rm", "--force", "--volumes", f"{NAME}-{at}"], capture_output=True, check=False)

    def figure(self, at: int, name: str) -> int:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[at][1]}/metrics", timeout=30) as page:
            return int(re.findall(rf"^dsync_raft_{name} (\d+)", page.read().decode(), re.MULTILINE)[0])

    def settle(self) -> None:
        """Waits until all three vote, and have applied what was committed."""
        self.dsctl("cluster", "wait", "--for", "all-up", "--role", self.role)
        self.dsctl("cluster", "wait", "--for", "leader", "--role", self.role)
        self.dsctl("raft", "probe", "--role", self.role)
        time.sleep(1.5)
        wanted, until = max(self.figure(at, "committed_index") for at in range(3)), time.monotonic() + 300
        while any(self.figure(at, "applied_index") < wanted or self.figure(at, "voters") < 3 for at in range(3)):
            assert time.monotonic() < until, "a node does not catch up"
            time.sleep(0.3)

    def restart(self, at: int) -> None:
        run("docker", "start", f"{NAME}-{at}")
        self.settle()


class Data:
    """A kind of data. `add` returns what was acknowledged, `take` what is there."""

    def __init__(self, group: Group, kind: str) -> None:
        self.group, self.kind = group, kind
        self.size = {"jobs": 4_000, "results": 30_000, "keys": 2_000}.get(kind, 200)
        self.numbers = itertools.count()

    def names(self, count: int) -> list[str]:
        return [f"{next(self.numbers):032x}" for _ in range(count)]

    def add(self) -> Iterator[str]:
        post, text = self.group.post, "x" * self.size
        if self.kind == "locks":
            names = self.names(64)
            post("lock/acquire", names=names, ttl="2h")
        elif self.kind == "keys":
            names = self.names(200)
            items = post("cache/mset", items=[{"key": name, "value": text} for name in names])["items"]
            yield from (name for name, item in zip(names, items) if item.get("version"))
            if not all(item.get("version") for item in items):
                raise Full(str(items[-1]))
            return
        elif self.kind == "results":
            names = self.names(20)
            if int(names[0], 16) * self.size > self.group.mib << 20:
                raise Full("results are trimmed instead of refused")
            post("queue/push-batch/q", jobs=[{"id": name, "payload": "x"} for name in names])
            for job in post("queue/pop/q", max=20)["items"]:
                post("queue/ack/q", receipt=[job["receipt"]], result=text)
        else:
            names = self.names(min(1_000, 500_000 // self.size))
            post("queue/push-batch/q", jobs=[{"id": name, "payload": text} for name in names])
        yield from names

    def take(self, wanted: set[str]) -> set[str]:
        post = self.group.post
        if self.kind == "locks":
            return {one["name"] for one in json.loads(self.group.dsctl("lock", "list", "-o", "json"))["items"]}
        if self.kind == "keys":
            return {one["key"] for one in json.loads(self.group.dsctl("cache", "keys", "-o", "json"))["items"]}
        if self.kind == "results":
            # Only the latest results must have survived trimming.
            return wanted - {name for name in sorted(wanted)[-1_000:] if not self.has_result(name)}
        found: set[str] = set()
        while jobs := post("queue/pop/q", max=1_000, lease="10m")["items"]:
            post("queue/ack/q", receipt=[job["receipt"] for job in jobs])
            found.update(job["id"] for job in jobs if len(job["payload"]) == self.size)
        return found

    def has_result(self, name: str) -> bool:
        with urllib.request.urlopen(f"http://{self.group.addresses[0]}/v1/queue/job-wait/q?id={name}") as answer:
            return b"x" * self.size in answer.read()


def fill(data: Data, added: set[str], is_enough: Callable[[], bool] = lambda: False) -> None:
    try:
        while not is_enough():
            for name in data.add():
                added.add(name)
    except Full:
        assert added, "nothing was accepted"


def prove(group: Group, kind: str, folder: str) -> str:
    data, added = Data(group, kind), set[str]()
    for at in range(3):
        group.create(at)
    group.settle()
    if kind == "keys":
        group.dsctl("cache", "set-policy", "refuse")
    # One node is away for the last part, and so may get a snapshot while it has a large state.
    most = group.figure(0, "memory_limit_bytes") * 0.7
    fill(data, added, lambda: group.figure(0, "memory_bytes") > most)
    group.kill(2)
    fill(data, added)
    group.restart(2)
    counted = group.figure(0, "memory_bytes") >> 20
    for at in range(3):
        group.kill(at)
        group.restart(at)
    group.kill(1)
    group.remove(1)
    group.create(1)
    group.settle()
    group.dsctl("raft", "snapshot", "save", f"{folder}/{kind}", "--role", group.role)
    assert not added - data.take(added), "data was lost"
    for at in range(3):
        group.kill(at)
        group.remove(at)
    for at in range(3):
        group.create(at)
    group.settle()
    group.dsctl("raft", "snapshot", "restore", f"{folder}/{kind}", "--role", group.role, "--yes")
    group.settle()
    assert not added - data.take(added), "data was lost in the restore"
    for at in range(3):
        group.kill(at)
    return f"{kind}: {len(added)} accepted and found again; counted {counted}, peak {group.peak} of {group.mib} MiB"


def build_image(programs: Path, folder: str) -> None:
    """An image of dsd and its libraries alone."""
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", str(programs / "dsd")))
    run("tar", "--dereference", "-cf", f"{folder}/image", "-C", str(programs), "dsd", *libraries)
    run("docker", "import", f"{folder}/image", NAME)


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    programs, mib = Path(sys.argv[1]).resolve(), int(sys.argv[2]) if sys.argv[2:] else 512
    try:
        run("docker", "info")
    except (FileNotFoundError, RuntimeError):
        skip("memory", "needs access to a Docker engine")
        sys.exit(NOTHING_TESTED)
    with tempfile.TemporaryDirectory() as folder:
        build_image(programs, folder)
        try:
            for kind in sys.argv[3:] or ["jobs", "small-jobs", "results", "locks", "keys"]:
                group = Group(programs, mib, {"locks": "lock", "keys": "cache"}.get(kind, "queue"))
                try:
                    print(prove(group, kind, folder), flush=True)
                except Exception:
                    for at in range(3):
                        subprocess.run(["docker", "logs", "--tail=8", f"{NAME}-{at}"], check=False)
                    raise
                finally:
                    for at in range(3):
                        group.remove(at)
        finally:
            run("docker", "image", "rm", NAME)


if __name__ == "__main__":
    main()
