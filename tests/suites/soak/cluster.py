"""Sets up, upgrades and inspects the three machines, with the commands of docs/operate/deploy.md and upgrade.md."""

import base64
import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from application import NODES
from hardware import SmallMachine
from plan import SURVIVOR
from shop.recipes import TOP, block
from systemd_machines import Failure, Network
from systemd_manual import Terminal, blocks

GUIDE = blocks(TOP / "docs/operate/deploy.md") | blocks(TOP / "docs/operate/upgrade.md")


def credentials(output: str) -> dict[str, str]:
    """Returns the variables for a client from the output of `dsctl token create`."""
    token, authority = re.search(r"dsync-(writer|reader)-[\w-]+", output), re.search(r"DSCTL_AUTHORITY to ([\w:+/=-]+)", output)
    if not token or not authority:
        raise Failure(f"the output has no token or no authority:\n{output}")
    return {"DSCTL_TOKEN": token[0], "DSCTL_AUTHORITY": authority[1]}


class Cluster:
    def __init__(self, work: Path, programs: Path) -> None:
        """Installs the package in `work/old`."""
        self._network, self._dsctl = Network(work), programs / "dsctl"
        self.machines = {number: SmallMachine(self._network, number) for number in (1, 2, 3)}
        self.survivor = self.machines[SURVIVOR]
        self._terminal = Terminal(self.survivor)
        self.crashes: set[str] = set()
        self._download("old")
        self._terminal.type(GUIDE["set up"])
        self.writer = credentials(self._terminal.type(GUIDE["check"]))
        self._reader = credentials(self._terminal.type("dsctl token create monitoring --role reader"))
        self._terminal.type(block("clients/sqs.md", "dsctl queue create celery"))
        # The default window would outlast every freeze, and hide a push that fails to expire.
        self._terminal.type("dsctl queue create invoices && dsctl queue limit invoices --dedup 1s")
        shutil.copy(self.survivor.file("dsync.pem"), ".")

    def _download(self, version: str) -> None:
        self.survivor.sh("rm -f dsync_*.deb")
        shutil.copy(next((self._network.work / version).glob("*.deb")), self.survivor.file("."))

    def upgrade(self) -> None:
        """Installs the package in `work/new` on one machine at a time, and finishes the upgrade."""
        self._download("new")
        self._terminal.type(GUIDE["backup before the upgrade"] + GUIDE["upgrade"] + GUIDE["finish"])

    def power_off(self, number: int) -> None:
        self.collect_log(self.machines[number])
        self.machines[number].power_off()

    def replace(self, number: int) -> None:
        """Installs an empty machine in place of one that is off. The guide says that this needs no `dsctl` command."""
        self._network.lose(self.machines[number])
        self.machines[number].image.unlink()
        new = self.machines[number] = SmallMachine(self._network, number)
        self._terminal.type(GUIDE["a machine is added"].replace("10.0.0.4", new.address).partition("dsctl cluster add")[0])

    def collect_log(self, machine: SmallMachine) -> None:
        """Saves the log of the current boot, and looks for crashes, which systemd hides by restarting the node."""
        log = machine.sh("journalctl --quiet --boot --output short-iso --unit dsd@node")
        with open(f"{machine.name}.log", "a") as file:
            file.write(log)
        self.crashes.update(re.findall(r"(?m)^.*(?:Failed with result|panicked).*", log))
        if machine.oom_kills():
            self.crashes.add(f"{machine.name} ran out of memory")

    def provoke_log_line(self, machine: SmallMachine) -> None:
        """Sends a request with an unknown token, which the node logs even if it has no majority."""
        stranger = self._reader | {"DSCTL_TOKEN": self._reader["DSCTL_TOKEN"][:-4] + "0000"}
        command = [str(self._dsctl), "-e", f"{machine.address}:8001", "lock", "list"]
        subprocess.run(command, env=stranger, capture_output=True, timeout=60, check=False)

    def findings(self) -> list[dict[str, Any]]:
        """Returns the doctor's warnings and failures. It has a reader's token, so it cannot help the cluster to recover."""
        command = [str(self._dsctl), "-e", ",".join(NODES), "doctor", "cluster", "health", "-o", "json"]
        report = subprocess.run(command, env=self._reader, stdout=subprocess.PIPE, timeout=60, check=False).stdout
        return [check for check in json.loads(report)["checks"] if check["status"] not in ("pass", "skip")]

    def stored_jobs(self) -> str:
        """Returns the ids of Django's remaining jobs, and the messages of Celery that will be delivered again."""
        django, celery = (self._export(queue) for queue in ("default", "celery"))
        # Only dead letters have a cause.
        messages = [base64.b64decode(job["payload"]).decode() for job in celery if "cause" not in job]
        return "\n".join([*(job["id"] for job in django), *messages])

    def _export(self, queue: str) -> list[dict[str, Any]]:
        exported = self.survivor.sh(f"dsctl queue export {queue}")
        Path(f"{queue}.jobs").write_text(exported)
        return [job for job in map(json.loads, exported.splitlines()) if "id" in job]
