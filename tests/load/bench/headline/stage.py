"""Runs the servers of one system on loopback, and the load generators."""

import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

CLIENTS = 64
#: A cache node that has just started reads at the leader until it has kept up with the log for 5 s.
SETTLE_SECONDS = 6


class Done(NamedTuple):
    """The result of a load."""

    rate: float
    operations: float
    requests_per_entry: float = 0


Load = Callable[[], Done]


def run(*command: object, **options: Any) -> str:
    output: str = subprocess.run(
        list(map(str, command)), text=True, capture_output=True, check=True, timeout=600, **options
    ).stdout
    return output


def number(pattern: str, text: str) -> float:
    return float(re.findall(pattern, text)[0])


def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while time.monotonic() < end:
        with suppress(OSError, subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.2)
    if not condition():
        raise TimeoutError("a server has not started")


def free_ports() -> Iterator[int]:
    """Yields ports below the range of outgoing connections."""
    for port in range(random.randrange(20_000, 29_000), 32_000):
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port


def family(pid: int) -> Iterator[int]:
    yield pid
    with suppress(OSError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                yield from family(int(child))


@dataclass
class Stage:
    folder: Path
    cleanup: ExitStack
    #: Only the loads need these two.
    generator: Path = Path()
    seconds: int = 0

    def __post_init__(self) -> None:
        self._servers: list[int] = []
        self._ports = free_ports()

    def ports(self, count: int) -> list[int]:
        return [next(self._ports) for _ in range(count)]

    def start(self, *command: object, stop: int = signal.SIGKILL, **options: Any) -> int:
        """Starts a server, and returns its process id."""
        with (self.folder / "servers.log").open("a") as log:
            server = subprocess.Popen(
                list(map(str, command)),
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **options,
            )
        self.cleanup.callback(server.wait)
        self.cleanup.callback(os.killpg, server.pid, stop)
        self._servers.append(server.pid)
        return server.pid

    def cpu_seconds(self) -> float:
        """The CPU time of all servers so far, including their child processes."""
        ticks = 0
        for pid in (pid for server in self._servers for pid in family(server)):
            with suppress(OSError):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def load(self, name: str, ports: list[int], scheme: str = "", clients: int = CLIENTS) -> Load:
        """A load of tests/load/peers."""

        def measure() -> Done:
            servers = ",".join(f"{scheme}127.0.0.1:{port}" for port in ports)
            rate = number(r"ops/s=(\d+)", run(self.generator, name, servers, "--clients", clients, "--seconds", self.seconds))
            return Done(rate, rate * self.seconds)

        return measure

    def redis_benchmark(self, port: int, *options: object) -> Load:
        def rate_of(count: int) -> float:
            return number(r'","([\d.]+)"', run("redis-benchmark", "-p", port, "-c", CLIENTS, "-n", count, "--csv", *options))

        def measure() -> Done:
            # redis-benchmark takes a count, not a duration.
            trial = 3000
            count = int(rate_of(trial) * self.seconds)
            return Done(rate_of(count), trial + count)

        return measure
