"""Machines with systemd and sshd, booted by systemd-nspawn.

`enclosed` runs a command in namespaces of its own for processes, mounts and the network. The machines, their disks and
their bridge exist only there, so they end with that command, however it ends.
"""

import fcntl
import os
import platform
import shutil
import signal
import subprocess
import sys
import time
import uuid
import zlib
from collections.abc import Callable
from pathlib import Path

PACKAGES = "systemd,systemd-sysv,dbus,openssh-server,openssh-client"
ROOT = ["HOME=/root", "USER=root", "SHELL=/bin/bash", "TERM=dumb", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
# The exit code by which systemd-nspawn asks to be started again.
REBOOTED = 133


class Failure(Exception):
    """Something is not as the manual says, or the rig does not work."""


def run(*command: str | Path, given: bytes = b"", timeout: float = 300) -> str:
    """The output of a command that must succeed."""
    shown = " ".join(map(str, command))
    try:
        done = subprocess.run(command, input=given, capture_output=True, timeout=timeout, check=False)
    except subprocess.TimeoutExpired as late:
        raise Failure(f"no end after {timeout} s: {shown}\n{(late.stdout or b'').decode(errors='replace')}") from None
    if done.returncode != 0:
        raise Failure(f"exit code {done.returncode}: {shown}\n{(done.stdout + done.stderr).decode(errors='replace')}")
    return done.stdout.decode(errors="replace")


def until(what: str, holds: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds} s in vain until {what}")
        time.sleep(0.1)


def debian() -> Path:
    """The files of an installed Debian, which are fetched once."""
    here = platform.freedesktop_os_release()
    # The programs need a C library that is as new as this machine's.
    suite = here.get("VERSION_CODENAME", "stable") if here["ID"] == "debian" else "stable"
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "dsync-rigs"
    cache.mkdir(parents=True, exist_ok=True)
    files = cache / f"debian-{suite}-{zlib.crc32(PACKAGES.encode())}"
    with files.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not files.exists():
            print(f"installing Debian {suite} into {files}", file=sys.stderr)
            new = files.with_suffix(".new")
            shutil.rmtree(new, ignore_errors=True)
            # Its mounts must not outlive an interruption.
            private = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
            options = ["--variant=minbase", f"--include={PACKAGES}"]
            run("nice", *private, "debootstrap", *options, suite, new, "http://deb.debian.org/debian", timeout=1800)
            new.rename(files)
    return files


def own_cgroups(name: str) -> list[Path]:
    """A cgroup below that of this process, in each hierarchy in which systemd keeps track of services."""
    top = Path("/sys/fs/cgroup")
    mounts = {"": top} if (top / "cgroup.procs").exists() else {"": top / "unified", "name=systemd": top / "systemd"}
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return [mounts[kind] / path.lstrip("/") / name for _, kind, path in lines if kind in mounts and mounts[kind].exists()]


def enclosed(work: Path, command: list[str]) -> int:
    """Runs a command that makes a `Network` in `work`, and returns its exit code."""
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    inner = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *namespaces, *command], start_new_session=True)
    try:
        return inner.wait()
    finally:
        inner.kill()
        inner.wait()
        until("the cgroups of the machines are empty", lambda: all(map(removed, own_cgroups(work.name))))


def removed(cgroup: Path) -> bool:
    try:
        for folder, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(folder)
    except OSError:
        return False
    return True


class Network:
    """A bridge, at which this process is 10.0.0.254, and machines that let each other's root in by SSH."""

    def __init__(self, work: Path) -> None:
        if os.getpid() != 1:
            raise Failure("a network is made only inside `enclosed`")
        self.work = work
        self.machines: list[Machine] = []
        self.made = 0
        self.layers = f"{self.common_files()}:{debian()}"
        # `ip netns` and systemd-nspawn keep their files there.
        run("mount", "-t", "tmpfs", "run", "/run")
        run("ip", "-batch", "-", given=b"link set lo up\nlink add hub address 02:00:00:00:00:fe up type bridge\n")
        run("ip", "address", "add", "10.0.0.254/24", "dev", "hub")

    def common_files(self) -> Path:
        files = self.work / "common"
        ssh, sshd = files / "root/.ssh", files / "etc/ssh"
        for folder in ssh, sshd:
            folder.mkdir(parents=True)
        ssh.parent.chmod(0o700)
        for key in ssh / "id_ed25519", sshd / "ssh_host_ed25519_key":
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        shutil.copy(ssh / "id_ed25519.pub", ssh / "authorized_keys")
        (ssh / "known_hosts").write_text("10.0.0.* " + (sshd / "ssh_host_ed25519_key.pub").read_text())
        # debootstrap has copied the name servers of this machine, and made one identity for all.
        for name in "resolv.conf", "machine-id":
            (files / "etc" / name).touch()
        # No mirror is in reach, and the syncs of dpkg would take most of the time.
        for name, text in ("apt/sources.list", ""), ("dpkg/dpkg.cfg.d/fast", "force-unsafe-io\n"):
            (files / "etc" / name).parent.mkdir(parents=True)
            (files / "etc" / name).write_text(text)
        # The kernel is shared, and no timer shall take the lock of apt.
        units = files / "etc/systemd/system"
        units.mkdir(parents=True)
        for name in "systemd-sysctl.service", "systemd-binfmt.service", "timers.target":
            (units / name).symlink_to("/dev/null")
        # A sandboxed service mounts its own /proc, and would see the host's boot id, which no reboot of a machine changes.
        (units / "dsd@.service.d").mkdir()
        boot_id = "BindReadOnlyPaths=/etc/boot-id:/proc/sys/kernel/random/boot_id"
        (units / "dsd@.service.d/boot-id.conf").write_text(f"[Service]\n{boot_id}\n")
        return files

    def add(self, number: int, name: str = "") -> "Machine":
        """Boots an empty machine with the address 10.0.0.NUMBER."""
        self.made += 1
        machine = Machine(self, number, name or f"m{number}")
        self.machines.append(machine)
        machine.boot()
        return machine

    def lose(self, *machines: "Machine") -> None:
        """Ends machines without warning, and for good."""
        cut_power(*machines)
        for machine in machines:
            run("ip", "link", "delete", machine.id)
            self.machines.remove(machine)


def cut_power(*machines: "Machine") -> None:
    for machine in machines:
        if machine.process.poll() is None and machine.found_init():
            os.kill(machine.init, signal.SIGKILL)
    for machine in machines:
        machine.process.wait(60)


class Machine:
    process: subprocess.Popen[bytes]
    init: int

    def __init__(self, network: Network, number: int, name: str) -> None:
        self.name, self.address, self.id = name, f"10.0.0.{number}", f"rig{network.made}"
        self.folder = network.work / self.id
        self.cgroups = [cgroup / self.id for cgroup in own_cgroups(network.work.name)]
        self.disk = self.folder / "disk"
        for part in "changes", "scratch", "disk":
            (self.folder / part).mkdir(parents=True)
        layers = f"lowerdir={network.layers},upperdir={self.folder}/changes,workdir={self.folder}/scratch"
        run("mount", "-t", "overlay", "disk", "-o", layers, self.disk)
        (self.disk / "etc/hostname").write_text(f"{name}\n")
        # As Debian's installer writes it: the machine's own name is no address for others.
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")
        run("ip", "netns", "add", self.id)
        # A successor at the same address has the same hardware address, so no neighbour has to forget one.
        card = ["eth0", "address", f"02:00:00:00:00:{number:02x}", "netns", self.id]
        run("ip", "link", "add", self.id, "master", "hub", "up", "type", "veth", "peer", "name", *card)
        inside = f"link set lo up\naddress add {self.address}/24 dev eth0\nlink set eth0 up\n"
        run("ip", "-n", self.id, "-batch", "-", given=inside.encode())

    def boot(self, *limits: Path) -> None:
        """Boots the machine. `limits` are existing cgroups that restrict its resources."""
        until("the processes of the last boot have ended", lambda: all(map(removed, self.cgroups)))
        for cgroup in self.cgroups:
            cgroup.mkdir(parents=True)
        self.file("/etc/boot-id").write_text(f"{uuid.uuid4()}\n")
        enter = "".join(f"echo $$ >'{cgroup}/cgroup.procs' && " for cgroup in [*self.cgroups, *limits]) + 'exec "$@"'
        nspawn = ["systemd-nspawn", "--boot", "--quiet", f"--directory={self.disk}", f"--machine={self.name}"]
        nspawn += [f"--network-namespace-path=/run/netns/{self.id}", "--register=no", "--keep-unit"]
        nspawn += ["--link-journal=no", "--resolv-conf=off", "--timezone=off", "--console=passive"]
        with (self.folder / "log").open("wb") as log:
            self.process = subprocess.Popen(["sh", "-c", enter, "sh", *nspawn], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until(f"{self.name} has booted", lambda: self.found_init() and self.succeeds("systemctl is-active multi-user.target"))

    def found_init(self) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} does not boot: {(self.folder / 'log').read_text()}")
        for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
            try:
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    self.init = int(child)
                    return True
            except OSError:
                continue
        return False

    def reboot(self) -> None:
        # The command may be ended before it returns.
        self.succeeds("systemctl reboot")
        if (code := self.process.wait(120)) != REBOOTED:
            raise Failure(f"{self.name} ended with {code} when it was to reboot")
        self.boot()

    def sh(self, script: str) -> str:
        """The output of commands of root, which must succeed."""
        enter = ["nsenter", f"--target={self.init}", "--all", "--root", "--wd", "env", "--ignore-environment", "--chdir=/root"]
        try:
            return run(*enter, *ROOT, "bash", "-eo", "pipefail", "-c", script)
        except Failure as failure:
            raise Failure(f"at {self.name}, " + str(failure).replace(" ".join([*enter, *ROOT, ""]), "")) from None

    def succeeds(self, script: str) -> bool:
        try:
            self.sh(script)
        except Failure:
            return False
        return True

    def file(self, path: str) -> Path:
        """A file of its disk, by its path there or in root's home."""
        return self.disk / (Path("/root") / path).relative_to("/")
