"""Three nodes with all roles, a secret and a memory budget, whose program can be replaced."""

import base64
import os
import re
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class LimitedCluster:
    """Each node gets the budget that it would choose on a machine with `node_mib` MiB."""

    def __init__(self, folder: Path, node_mib: int) -> None:
        self.budget_mib = node_mib * 9 // 10
        self._folder, self._ports = folder, free_ports(3)
        self._addresses = [f"127.0.0.1:{port}" for port in self._ports]
        self._common = {"HOME": str(folder), "CLUSTER_SECRET_FILE": str(folder / "secret")}
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, dsd: Path) -> dict[str, Any]:
        """Creates the cluster, and returns the options of a backend for it."""
        self._dsd = dsd
        (self._folder / "secret").write_bytes(base64.b64encode(os.urandom(32)))
        for port in self._ports:
            self._start_node(port)
        self.dsctl("cluster", "init")
        self.dsctl("cluster", "wait", "--for", "all-up")
        (self._folder / "ca.pem").write_text(self.dsctl("ca"))
        token = self.dsctl("token", "create", "shop", "--role", "writer", "-o", "name").strip()
        return {"nodes": self._addresses, "token": token, "ca": str(self._folder / "ca.pem")}

    def upgrade(self, dsd: Path) -> None:
        """Stops all nodes, and starts them with another program."""
        self._dsd = dsd
        for node in self._nodes.values():
            node.terminate()
        for node in self._nodes.values():
            node.wait()
        for port in self._ports:
            self._start_node(port)
        self.dsctl("cluster", "wait", "--for", "all-up")

    def close(self) -> None:
        for node in self._nodes.values():
            node.kill()
            node.wait()

    def dsctl(self, *arguments: str) -> str:
        variables = {**self._common, "DSCTL_ENDPOINTS": ",".join(self._addresses), "DSCTL_TIMEOUT": "60s"}
        return subprocess.check_output([self._dsd.with_name("dsctl"), *arguments], env=variables, text=True, cwd=self._folder)

    def peaks_mib(self) -> list[int]:
        """Returns the peak resident memory of each node since its last start."""
        assert all(node.poll() is None for node in self._nodes.values()), "a node has exited"
        statuses = (Path(f"/proc/{node.pid}/status").read_text() for node in self._nodes.values())
        return [int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10 for status in statuses]

    def _start_node(self, port: int) -> None:
        settings = {
            **self._common,
            "NODE_TYPE": "all",
            "NODE_ID": f"n{port}",
            "NODE_HOST": "127.0.0.1",
            "NODE_PORT": str(port),
            "JOIN": ",".join(self._addresses),
            "DATA_DIR": str(self._folder / str(port)),
            "MAX_MEMORY_BYTES": f"{self.budget_mib}MiB",
            "LOG_LEVEL": "error",
        }
        self._nodes[port] = subprocess.Popen([self._dsd], env=settings, cwd=self._folder)
