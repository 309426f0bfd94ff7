"""Real nodes with all roles and a secret, whose programs can be exchanged, and their Redis."""

import base64
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

REDIS_DATA = Path(__file__).resolve().parents[3] / "docker/redis-data"
TIMEOUT = 60


def until(what: str, condition: Callable[[], object], pause: float = 0.05) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(pause)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_ports(count: int) -> list[int]:
    """They are below the range of outgoing connections, which could take the port of a stopped node."""
    # Tests that start together have close process ids, so they get different blocks even before either listens.
    for attempt in range(100):
        first = 20000 + (os.getpid() + attempt * 101) % 1000 * 10
        ports = list(range(first, first + count))
        if not any(map(is_listening, ports)):
            return ports
    raise AssertionError("no ports are free")


def redis_data(*arguments: object) -> None:
    ended = subprocess.run([str(REDIS_DATA), *map(str, arguments)], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


class Redis:
    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self.port = folder, port
        folder.mkdir()
        self._start()

    def _start(self) -> None:
        options = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(self._folder)]
        options += ["--appendonly", "yes", "--save", ""]
        # By default, Redis waits five seconds for more replicas before it sends a snapshot.
        options += ["--repl-diskless-sync-delay", "0"]
        self._server = subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL)
        ping = ["redis-cli", "-p", str(self.port), "ping"]
        until("Redis answers", lambda: b"PONG" in subprocess.run(ping, capture_output=True, check=False).stdout)

    def stop(self) -> None:
        self._server.terminate()
        self._server.wait()

    def lose_files(self) -> None:
        self.stop()
        shutil.rmtree(self._folder)
        self._folder.mkdir()
        self._start()

    def save(self, file: Path) -> None:
        redis_data("save", file, "-p", self.port)

    def restore(self, file: Path) -> None:
        self.stop()
        redis_data("restore", file, self._folder)
        self._start()


class Cluster(ExitStack):
    """Nodes are numbered from 1. `programs` is always a folder with dsd and dsctl."""

    def __init__(self, size: int, on_redis: bool) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="dsync-upgrade-")))
        self.numbers = range(1, size + 1)
        redis_port, *self._ports = free_ports(size + 1)
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        secret = self.folder / "cluster.secret"
        secret.touch(0o600)
        secret.write_bytes(base64.b64encode(os.urandom(32)))
        self._variables = {"PATH": os.defpath, "HOME": str(self.folder), "CLUSTER_SECRET_FILE": str(secret)}
        self._token = ""
        #: Settings that nodes get at their next start.
        self.settings: dict[str, str] = {}
        self.redis = Redis(self.folder / "redis", redis_port) if on_redis else None
        if self.redis:
            self.callback(self.redis.stop)
        self.callback(self.stop, how=signal.SIGKILL)
        self.push(self._show_logs)

    def _show_logs(self, failure: object, _value: object, _traceback: object) -> None:
        for number in self.numbers if failure else ():
            print(f"-- node {number}", *self.log(number).splitlines()[-25:], sep="\n")

    def addresses(self, numbers: Iterable[int] = ()) -> str:
        return ",".join(f"127.0.0.1:{self._ports[number - 1]}" for number in numbers or self.numbers)

    def log(self, number: int) -> str:
        """Returns what a node has logged since its last start."""
        return (self.folder / f"{number}.log").read_text()

    def start(self, programs: Path, *numbers: int) -> None:
        for number in numbers or self.numbers:
            settings = self._variables | self.settings | {
                "NODE_TYPE": "all",
                "NODE_ID": f"node-{number}",
                "NODE_PORT": str(self._ports[number - 1]),
                "JOIN": self.addresses(),
                "DATA_DIR": str(self.folder / "data" / str(number)),
            }
            if self.redis:
                settings |= {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(self.redis.port)}
            with (self.folder / f"{number}.log").open("w") as log:
                self._running[number] = subprocess.Popen([programs / "dsd"], env=settings, stdout=log, stderr=log)

    def send(self, how: signal.Signals, number: int) -> None:
        self._running[number].send_signal(how)

    def stop(self, *numbers: int, how: signal.Signals = signal.SIGTERM) -> None:
        nodes = [self._running.pop(number) for number in numbers or list(self._running)]
        for node in nodes:
            node.send_signal(how)
        codes = [node.wait(TIMEOUT) for node in nodes]
        assert how == signal.SIGKILL or not any(codes), f"the nodes exited with {codes}"

    def wipe(self, number: int) -> None:
        shutil.rmtree(self.folder / "data" / str(number))

    def exit_code(self, number: int) -> int:
        code = self._running[number].wait(TIMEOUT)
        del self._running[number]
        return code

    def run(self, programs: Path, *words: str, at: Iterable[int] = (), timeout: int = TIMEOUT) -> CompletedProcess[str]:
        """Runs dsctl, which may fail."""
        variables = self._variables | {"DSCTL_ENDPOINTS": self.addresses(at), "DSCTL_TIMEOUT": f"{timeout}s"}
        command = [str(programs / "dsctl"), *words]
        return subprocess.run(command, env=variables, cwd=self.folder, input="", capture_output=True, text=True, check=False)

    def ask(self, programs: Path, line: str, at: Iterable[int] = ()) -> Any:
        """Runs dsctl, which must succeed, and returns its JSON."""
        ended = self.run(programs, *line.split(), "-o", "json", at=at)
        assert ended.returncode == 0, f"dsctl {line}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}"
        return json.loads(ended.stdout)

    def pipe(self, programs: Path, number: int, commands: Iterable[str]) -> list[str]:
        """Sends Redis commands to a node, and returns the lines of their replies."""
        authority = self.folder / "dsync.pem"
        if not authority.exists():
            authority.write_text(self.run(programs, "ca").stdout)
            self._token = self.ask(programs, "token create redis --role writer")["token"]
        command = ["redis-cli", "--tls", "--cacert", str(authority), "-p", str(self._ports[number - 1])]
        variables = os.environ | {"REDISCLI_AUTH": self._token}
        return subprocess.check_output(command, env=variables, input="\n".join(commands), text=True).splitlines()

    def wait_for_all(self, programs: Path) -> None:
        until("all nodes listen", lambda: all(map(is_listening, self._ports)))
        self.ask(programs, "cluster wait --for all-up")

    def found(self, programs: Path) -> None:
        """Starts all nodes with empty data directories, and makes a cluster of them."""
        shutil.rmtree(self.folder / "data", ignore_errors=True)
        self.start(programs)
        self._init(programs)
        self.wait_for_all(programs)

    def replace(self, programs: Path, number: int) -> None:
        """Restarts a node with these programs, and waits until the next one may be stopped."""
        self.stop(number)
        self.start(programs, number)
        self.wait_for_all(programs)

    def wait_for_conversion(self, programs: Path) -> None:
        """Waits until all nodes serve the data of 0.1. A cache that was in Redis needs its Raft group founded first."""
        if self.redis:
            self._init(programs)
        self.wait_for_all(programs)

    def _init(self, programs: Path) -> None:
        # An attempt that timed out may have founded the cluster, in which case the next one reports a conflict.
        until("the cluster is founded", lambda: self.run(programs, "cluster", "init").returncode in (0, 73))

    def save_files(self) -> None:
        """Copies the data directories of the stopped nodes, and saves Redis."""
        shutil.copytree(self.folder / "data", self.folder / "copy")
        self.save_redis()

    def save_redis(self) -> None:
        if self.redis:
            self.redis.save(self.folder / "redis.rdb")

    def restore_redis(self) -> None:
        if self.redis:
            self.redis.restore(self.folder / "redis.rdb")

    def restore_files(self) -> None:
        shutil.rmtree(self.folder / "data")
        shutil.copytree(self.folder / "copy", self.folder / "data")
        self.restore_redis()
