"""Machines with 512 MiB of memory and a small data disk, which can slow down, hang and lose power."""

import fcntl
import os
import struct
from pathlib import Path

from systemd_machines import Machine, Network, cut_power, run

MIB = 1 << 20
MEMORY_BYTES = 512 * MIB
DISK_BYTES = 1024 * MIB
CONTROLLERS = ("memory", "blkio", "cpu")
DATA_DISK = "/var/lib/private"
# These two are from <linux/ext4.h>. They stop a file system without writing its cached data.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


def resource_cgroups(name: str) -> dict[str, Path]:
    """Returns a cgroup below that of this process for each of `CONTROLLERS` that is mounted as cgroup v1."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {
        controller: Path("/sys/fs/cgroup", controller, path.lstrip("/"), name)
        for _, mounted, path in lines
        for controller in mounted.split(",")
        if controller in CONTROLLERS
    }


def unthrottle_disks(name: str) -> None:
    """Removes all disk limits of a run, because a process that waits for a hung disk cannot be killed."""
    for limits in resource_cgroups(name)["blkio"].glob("*/blkio.throttle.write_*_device"):
        for line in limits.read_text().splitlines():
            limits.write_text(f"{line.split()[0]} 0")


class SmallMachine(Machine):
    def __init__(self, network: Network, number: int) -> None:
        network.made += 1
        super().__init__(network, number, f"m{number}")
        self.limits = {controller: parent / self.id for controller, parent in resource_cgroups(network.work.name).items()}
        for cgroup in self.limits.values():
            cgroup.mkdir(parents=True)
        self._set("memory.limit_in_bytes", MEMORY_BYTES)
        # The image is in memory, so that its speed depends on our limits and not on other users of the host's disk.
        self.image = Path("/run") / f"{self.id}.img"
        run("fallocate", "--length", str(DISK_BYTES), self.image)
        run("mkfs.ext4", "-q", "-m0", "-E", "nodiscard", self.image)
        self.data = self.file(DATA_DISK)
        self.data.mkdir(exist_ok=True)
        network.machines.append(self)
        self.power_on()

    def _set(self, setting: str, value: object) -> None:
        (self.limits[setting.partition(".")[0]] / setting).write_text(str(value))

    def _counter(self, file: str, name: str) -> int:
        return int(dict(line.split() for line in (self.limits["memory"] / file).read_text().splitlines())[name])

    def power_on(self) -> None:
        # `mount -o loop` would reuse the previous device, whose stopped file system other machines may still reference.
        device = run("losetup", "--find", "--show", self.image).strip()
        try:
            run("mount", device, self.data)
        finally:
            # A mounted device is detached only when its last user has gone.
            run("losetup", "--detach", device)
        self.data.chmod(0o700)
        self.limit_disk()
        run("ip", "link", "set", self.id, "master", "hub")
        self.boot(*self.limits.values())

    def power_off(self) -> None:
        """Drops all writes that were not synced. Peers get no notice that their connections are closed."""
        run("ip", "link", "set", self.id, "nomaster")
        cut_power(self)
        folder = os.open(self.data, os.O_RDONLY)
        fcntl.ioctl(folder, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(folder)
        run("umount", "--lazy", self.data)

    def limit_disk(self, writes_per_second: int = 500, bytes_per_second: int = 40 * MIB) -> None:
        """Throttles the block device. The defaults are the speed of a healthy disk."""
        number = self.data.stat().st_dev
        device = f"{os.major(number)}:{os.minor(number)}"
        for setting, limit in ("iops", writes_per_second), ("bps", bytes_per_second):
            # Otherwise the kernel would carry the debt from the old limit over to the new one.
            self._set(f"blkio.throttle.write_{setting}_device", f"{device} 0")
            self._set(f"blkio.throttle.write_{setting}_device", f"{device} {limit}")

    def limit_cpu(self, percent: int | None = None) -> None:
        self._set("cpu.cfs_quota_us", percent * 1000 if percent else -1)

    def memory_mib(self) -> int:
        """Returns the memory of all its processes, without the page cache."""
        return self._counter("memory.stat", "total_rss") // MIB

    def disk_mib(self) -> int:
        """Returns the size of the node's files."""
        # `du` fails, but still prints the total, if a file is deleted while it runs.
        return int(run("sh", "-c", 'du -sm "$0" || true', self.data / "dsync").split()[0])

    def oom_kills(self) -> int:
        return self._counter("memory.oom_control", "oom_kill")
