"""Stops the reader of a node's log, so that the node's next write to stderr blocks."""

import ctypes
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from systemd_machines import Failure, Machine

# The number is the same on all architectures. Python has no wrapper for this call.
SYS_PIDFD_GETFD = 438
STDERR = 2


def node_process(machine: Machine) -> int:
    """Returns the process id of the machine's node, as it is outside the machine."""
    for child in Path(f"/proc/{machine.init}/task/{machine.init}/children").read_text().split():
        with suppress(OSError):
            if Path(f"/proc/{child}/comm").read_text() == "dsd\n":
                return int(child)
    raise Failure(f"{machine.name} runs no node")


def log_socket(machine: Machine) -> socket.socket:
    """Returns a duplicate of the node's end of its connection to journald."""
    process = os.pidfd_open(node_process(machine))
    try:
        duplicate = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_GETFD, process, STDERR, 0)
    finally:
        os.close(process)
    if duplicate < 0:
        raise Failure(f"cannot duplicate the stderr of {machine.name}: {os.strerror(ctypes.get_errno())}")
    return socket.socket(fileno=duplicate)


@contextmanager
def stopped_log_reader(machine: Machine) -> Iterator[None]:
    machine.sh("systemctl kill --signal STOP systemd-journald")
    # A node would take days to fill the buffer, so empty lines fill it.
    with log_socket(machine) as log, suppress(BlockingIOError):
        while True:
            log.send(b"\n", socket.MSG_DONTWAIT)
    yield
    machine.sh("systemctl kill --signal CONT systemd-journald")
