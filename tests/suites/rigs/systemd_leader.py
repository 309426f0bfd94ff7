"""Runs the manual's unit for a leader on two machines."""

import time
from collections.abc import Callable

from systemd_machines import Failure, Machine, until

# A wrapper that dies at TERM, and a worker that logs its signals and needs a second to clean up.
WRAPPER = "#!/bin/sh\ntrap : HUP\nsh /usr/local/bin/billing-worker &\nuntil wait; do :; done\n"
WORKER = """log() { echo "$(date +%s.%N) $1" >>/var/tmp/billing; }
trap 'log reload' HUP
trap 'log term; asked=1' TERM
log start
until [ -n "$asked" ]; do sleep 0.1; done
sleep 1
log clean
"""
# Longer than the default lease.
OUTAGE_SECONDS = 17


def log_of(machine: Machine) -> list[tuple[float, str]]:
    lines = machine.file("/var/tmp/billing").read_text().splitlines()
    return [(float(line.split()[0]), line.split()[1]) for line in lines]


def exercise_leader(nodes: list[Machine], install_unit: Callable[[Machine], object]) -> None:
    first, second = instances = nodes[:2]

    def history() -> list[str]:
        """The events of both machines in order, so an overlap of two leaders would show."""
        entries = sorted((at, f"{event} {machine.name}") for machine in instances for at, event in log_of(machine))
        return [entry for _, entry in entries]

    expected: list[str] = []

    def follows(*events: str, seconds: float = 30) -> None:
        expected.extend(events)
        until(f"{events} follow", lambda: len(history()) >= len(expected), seconds)
        if history() != expected:
            raise Failure(f"the leaders logged {history()}, not {expected}")

    def standby_waits() -> None:
        until("the standby waits", lambda: first.sh("dsctl lock deadlocks -o name").strip())

    for machine in instances:
        machine.file("/var/tmp/billing").touch()
        machine.file("/usr/local/bin/billing-worker").write_text(WORKER)
        machine.file("/usr/local/bin/billing").write_text(WRAPPER)
        machine.file("/usr/local/bin/billing").chmod(0o755)
    install_unit(first)
    follows(f"start {first.name}")
    install_unit(second)
    standby_waits()

    for machine in second, first:
        machine.sh("systemctl reload billing")
    follows(f"reload {first.name}")

    first.sh("systemctl stop billing; test $(systemctl show --value -p Result billing) = success")
    follows(f"term {first.name}", f"clean {first.name}", f"start {second.name}")
    first.sh("systemctl start billing")
    standby_waits()

    for machine in nodes:
        machine.sh("systemctl stop dsd@node")
    time.sleep(OUTAGE_SECONDS)
    follows(f"term {second.name}", f"clean {second.name}")
    for machine in nodes:
        machine.sh("systemctl start --no-block dsd@node")
    returned = time.time()
    # An abandoned session would block the lock for its whole lease of 15 s.
    until("a leader runs again", lambda: len(history()) > len(expected), 12)
    print(f"a leader ran again {time.time() - returned:.1f} s after the nodes were started", flush=True)
    standby_waits()
    if len(history()) != len(expected) + 1:
        raise Failure(f"more than one leader has started: {history()}")
    for machine in instances:
        if machine.sh("systemctl show --value -p NRestarts billing") != "0\n":
            raise Failure(f"dsctl has exited at {machine.name}:\n{machine.sh('journalctl -u billing')}")
