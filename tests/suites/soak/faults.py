"""Injects each kind of fault, and says how the doctor must report it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from application import WORKERS, Application
from cluster import Cluster
from freezer import frozen_repeatedly
from hardware import DATA_DISK, MIB
from log_reader import stopped_log_reader
from plan import Fault, Kind
from shop.journal import BACKLOG, BROKEN

# It competes for the CPU, the page cache and the disk, where each of its writes takes 0.4 s.
NEIGHBOR = f"sha256sum /dev/zero & while :; do dd if=/dev/zero of={DATA_DISK}/neighbor bs=16M count=12 oflag=dsync; done"
NODE_DOWN = {"DS-NET-002", "DS-NET-009", "DS-NET-012"}
# One of these findings must appear. A busy neighbor and a stopped log reader need none, as long as the node keeps up.
FINDINGS = {
    Kind.SLOW_DISK: {"DS-RAFT-008", "DS-RAFT-011"},
    Kind.HUNG_DISK: {"DS-RAFT-011"},
    Kind.KILLED: NODE_DOWN,
    Kind.REPLACED: NODE_DOWN,
    Kind.FROZEN: {"DS-NET-012"},
    Kind.WORKERS_DOWN: {"DS-RAFT-018"},
    Kind.FAILING_TASKS: {"DS-WORK-004"},
}


def names(finding: dict[str, Any], fault: Fault) -> bool:
    has_subject = finding["node"] == f"m{fault.machine}" if fault.machine else "queue default" in finding["summary"]
    return finding["id"] in FINDINGS[fault.kind] and has_subject


@contextmanager
def injected(fault: Fault, cluster: Cluster, application: Application) -> Iterator[None]:
    machine = cluster.machines.get(fault.machine, cluster.survivor)
    match fault.kind:
        case Kind.SLOW_DISK:
            # The three roles share the disk, so that a sync takes up to about a second.
            machine.limit_disk(writes_per_second=10, bytes_per_second=5 * MIB)
            yield
            machine.limit_disk()
        case Kind.HUNG_DISK:
            machine.limit_disk(bytes_per_second=8)
            yield
            machine.limit_disk()
        case Kind.BUSY_NEIGHBOR:
            # The quota keeps the neighbor from slowing down the other machines, which share the host's cores.
            machine.limit_cpu(percent=20)
            machine.sh(f"systemd-run --quiet --collect --unit neighbor sh -c '{NEIGHBOR}'")
            yield
            machine.sh(f"systemctl stop neighbor && rm {DATA_DISK}/neighbor")
            machine.limit_cpu()
        case Kind.KILLED:
            cluster.power_off(fault.machine)
            yield
            machine.power_on()
        case Kind.REPLACED:
            cluster.power_off(fault.machine)
            yield
            cluster.replace(fault.machine)
        case Kind.FROZEN:
            with frozen_repeatedly(machine, cluster.writer["DSCTL_TOKEN"]):
                yield
        case Kind.WORKERS_DOWN:
            application.stop(*WORKERS)
            BACKLOG.touch()
            yield
            BACKLOG.unlink()
            application.start(*WORKERS)
        case Kind.FAILING_TASKS:
            BROKEN.touch()
            yield
            BROKEN.unlink()
        case Kind.LOG_READER_STOPPED:
            with stopped_log_reader(machine):
                cluster.provoke_log_line(machine)
                yield
