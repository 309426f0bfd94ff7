"""A client that never stops working, and remembers what the cluster has acknowledged."""

import http.client
import json
import ssl
import threading
import time
from pathlib import Path

from dsync_client import Client, Error, LockLost, NotAcquired, Unavailable
from systemd_machines import Failure, Machine, until


def status_of(token: str, machine: Machine, ca: Path) -> int | None:
    """The HTTP status with which this very node answers a token. None if it does not answer."""
    connection = http.client.HTTPSConnection(machine.address, 8001, timeout=10, context=ssl.create_default_context(cafile=ca))
    try:
        connection.request("GET", "/v1/whoami", headers={"Authorization": f"Bearer {token}"})
        return connection.getresponse().status
    except ssl.SSLCertVerificationError:
        raise
    except OSError:
        return None
    finally:
        connection.close()


class Shop:
    """In each round it pushes a job, sets a key, and takes a lock, by the client for Python."""

    def __init__(self) -> None:
        self.jobs: set[str] = set()
        self.keys: set[str] = set()
        self.fencing_token = 0
        self.rounds = 0
        self.completed = 0
        self.repeated = 0
        self.failed: list[str] = []
        self.wrong: list[str] = []
        self.longest = 0.0
        self.stopping = threading.Event()
        self.thread: threading.Thread | None = None

    def start(self, machines: list[Machine], token: str, ca: Path) -> None:
        """Starts it, or restarts it with other settings."""
        self.stop()
        self.stopping.clear()
        client = Client([f"{machine.address}:8001" for machine in machines], token=token, ca=str(ca))
        self.thread = threading.Thread(target=self.work, args=[client], daemon=True)
        self.thread.start()
        self.goes_on()

    def stop(self) -> None:
        self.stopping.set()
        if self.thread:
            self.thread.join()
        self.thread = None

    def work(self, client: Client) -> None:
        while not self.stopping.wait(0.05):
            self.rounds += 1
            begun = time.monotonic()
            try:
                self.round(client, f"order-{self.rounds}")
                self.completed += 1
            except (Unavailable, LockLost, NotAcquired) as error:
                self.failed.append(repr(error))
            except Error as error:
                self.wrong.append(repr(error))
            self.longest = max(self.longest, time.monotonic() - begun)

    def round(self, client: Client, name: str) -> None:
        client.queue("orders").push(name, id=name)
        self.jobs.add(name)
        try:
            client.cache.set(name, name)
        except Unavailable:
            # The client leaves it to its caller to repeat a change of the cache whose answer was lost.
            self.repeated += 1
            client.cache.set(name, name)
        self.keys.add(name)
        with client.lock("till", ttl=10, wait=20) as lock:
            if lock.token <= self.fencing_token:
                self.wrong.append(f"the fencing token {lock.token} came after {self.fencing_token}")
            self.fencing_token = lock.token

    def goes_on(self) -> None:
        before = self.completed
        until("the client completes more rounds", lambda: self.wrong or self.completed >= before + 3)
        if self.wrong:
            raise Failure(f"the client met what no outage explains: {self.wrong[:3]}")

    def lost_nothing(self, machine: Machine) -> None:
        """Compares what was acknowledged with what the dsctl of a machine finds."""
        if self.thread:
            self.goes_on()
        jobs, keys = self.jobs.copy(), self.keys.copy()
        lines = map(json.loads, machine.sh("dsctl queue export orders --timeout 60s").splitlines())
        found = [line["id"] for line in lines if "id" in line and line["payload"] == line["id"]]
        if missing := jobs - set(found):
            raise Failure(f"{len(missing)} acknowledged jobs are lost, such as {min(missing)}")
        if len(found) != len(set(found)):
            raise Failure("a job is there twice")
        machine.file("keys").write_text("\n".join(keys))
        rows = machine.sh("xargs -n 500 dsctl cache mget -o plain --timeout 60s <keys").splitlines()
        if missing := keys - {cells[0] for cells in (row.split("\t") for row in rows) if cells[0] in cells[1:]}:
            raise Failure(f"{len(missing)} acknowledged values are lost, such as {min(missing)}")

    def report(self) -> str:
        """What it has met since the last report."""
        text = f"{len(self.failed)} calls failed, {self.repeated} repeated, longest round {self.longest:.1f} s"
        text += f": {self.failed[0]}" if self.failed else ""
        self.failed, self.repeated, self.longest = [], 0, 0.0
        return text
