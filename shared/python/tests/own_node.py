"""Starts a node with settings that the shared cluster does not have. DSYNC_DSD names the program."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import tempfile

from support import Case


def reserve_address(case: Case) -> str:
    """Returns an address that a node can listen on, and that the kernel gives to no other test."""
    reservation = socket.socket()
    case.addCleanup(reservation.close)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reservation.getsockname()[1]}"


def start_node(case: Case, role: str, **settings: str) -> str:
    """Runs a node until the test ends, and returns its address once it accepts connections."""
    address, folder = reserve_address(case), tempfile.TemporaryDirectory()
    case.addCleanup(folder.cleanup)
    host, port = address.split(":")
    variables = {"NODE_ID": role, "NODE_TYPE": role, "NODE_HOST": host, "NODE_PORT": port, **settings}
    node = subprocess.Popen([os.environ["DSYNC_DSD"]], cwd=folder.name, env=variables, stderr=subprocess.DEVNULL)
    case.addCleanup(node.wait)
    case.addCleanup(node.kill)

    def is_listening() -> bool:
        case.assertIsNone(node.poll(), "the node has exited")
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection((host, int(port))):
            return True
        return False

    case.until(is_listening)
    return address
