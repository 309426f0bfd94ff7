"""Tests the backup timer of the package, and that a failed backup leaves the earlier ones unchanged."""

import time

from systemd_machines import Failure, Machine, until

FOLDER = "/var/backups/dsync"
KEEP = 7
# Tests start the service more often than the default rate limit of systemd allows.
START = "systemctl reset-failed; systemctl start dsync-backup.service"


def require(machine: Machine, what: str, holds: object) -> None:
    if not holds:
        log = machine.sh(f"ls -lA {FOLDER} || :; journalctl -q -n 30 -u dsync-backup.service")
        raise Failure(f"it is not true that {what}:\n{log}")


def files(machine: Machine) -> dict[str, bytes]:
    """Returns the contents of all files in the backup folder, including hidden ones, sorted by name."""
    return {path.name: path.read_bytes() for path in sorted(machine.file(FOLDER).glob("*"))}


def override(machine: Machine, unit: str, text: str) -> None:
    """Does what `systemctl edit` does."""
    folder = machine.file(f"/etc/systemd/system/{unit}.d")
    folder.mkdir(exist_ok=True)
    (folder / "override.conf").write_text(text)
    machine.sh("systemctl daemon-reload")


def back_up(machine: Machine) -> None:
    # File names have a resolution of one second.
    time.sleep(1)
    require(machine, "the backup succeeds", machine.succeeds(START))


def require_failure(machine: Machine, cause: str) -> None:
    before = files(machine)
    require(machine, f"the backup fails if {cause}", not machine.succeeds(START))
    require(machine, "the unit has failed", machine.succeeds("systemctl is-failed dsync-backup.service"))
    require(machine, f"the files are unchanged if {cause}", files(machine) == before)


def catch_up_on_missed_backup(machine: Machine) -> None:
    machine.sh("systemctl stop dsync-backup.timer; touch -d '2 days ago' /var/lib/systemd/timers/stamp-dsync-backup.timer")
    override(machine, "dsync-backup.timer", "[Timer]\nRandomizedDelaySec=0\n")
    machine.sh("systemctl start dsync-backup.timer")
    until("the timer takes the missed backup", lambda: any(machine.file(FOLDER).glob("dsync-*.backup")))
    # The timer must not add a backup if the test runs past midnight.
    machine.sh("systemctl stop dsync-backup.timer")


def rotate(machine: Machine) -> None:
    created = []
    for _ in range(KEEP + 2):
        back_up(machine)
        created.append(max(files(machine)))
    require(machine, "nine runs leave the newest seven files", list(files(machine)) == created[-KEEP:])
    modes = machine.sh(f"stat -c '%U %a' {FOLDER} {FOLDER}/*").splitlines()
    require(machine, "only root can read the backups", modes == ["root 700"] + ["root 600"] * KEEP)


def fail_on_full_disk(machine: Machine) -> None:
    """The mount is not visible outside the machine, so this compares the files inside it."""
    machine.sh(f"cp -a {FOLDER} /var/tmp/good; mount -t tmpfs -o size=16m full {FOLDER}; cp -a /var/tmp/good/. {FOLDER}")
    machine.sh(f"! cat /dev/zero >{FOLDER}/filler")
    require(machine, "the backup fails if the disk is full", not machine.succeeds(START))
    until("the journal names the cause", lambda: "No space left" in machine.sh("journalctl -q -u dsync-backup.service"), 10)
    require(machine, "a full disk changes no file", machine.succeeds(f"diff -r -x filler /var/tmp/good {FOLDER}"))
    machine.sh(f"umount {FOLDER}")


def back_up_without_local_node(machine: Machine) -> None:
    machine.sh("systemctl stop dsd@node")
    back_up(machine)
    machine.sh("systemctl start dsd@node")


def fail_during_outage(nodes: list[Machine]) -> None:
    machine, good = nodes[0], files(nodes[0])
    # SIGXFSZ kills dsctl at its first write to the temporary file.
    override(machine, "dsync-backup.service", "[Service]\nLimitFSIZE=1\nLimitCORE=0\n")
    for _ in range(2):
        require(machine, "the backup fails if dsctl is killed", not machine.succeeds(START))
        require(machine, "temporary files do not accumulate", len(files(machine)) == KEEP + 1)
    override(machine, "dsync-backup.service", "")
    for node in nodes:
        node.sh("systemctl stop dsd@node")
    require(machine, "the backup fails if the cluster is down", not machine.succeeds(START))
    require(machine, "the unit has failed", machine.succeeds("systemctl is-failed dsync-backup.service"))
    require(machine, "exactly the seven good files remain", files(machine) == good)
    for node in nodes:
        node.sh("systemctl start dsd@node")


def change_retention(machine: Machine) -> None:
    override(machine, "dsync-backup.service", "[Service]\nEnvironment=KEEP=0\n")
    require_failure(machine, "KEEP is invalid")
    override(machine, "dsync-backup.service", "[Service]\nEnvironment=KEEP=1\n")
    # One file is the operator's, and the other was taken while the clock was wrong.
    machine.sh(f"touch {FOLDER}/dsync-manual.backup {FOLDER}/dsync-29990101T000000Z.backup")
    back_up(machine)
    names = list(files(machine))
    require(machine, "the new file and the operator's remain", names[1:] == ["dsync-manual.backup"] and files(machine)[names[0]])


def remove_package(machine: Machine) -> None:
    before = files(machine)
    machine.sh("dpkg --purge dsync")
    require(machine, "a purge keeps the backups", files(machine) == before)
    machine.sh("dpkg --install dsync_*.deb; systemctl enable --now dsd@node")
