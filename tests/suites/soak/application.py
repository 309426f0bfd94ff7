"""Runs the processes of the application in the working directory, and restarts them as a service manager would."""

import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from proxy import configure_proxy
from shop.recipes import TOP

NODES = [f"10.0.0.{number}:8001" for number in (1, 2, 3)]
WORKERS = ("django", "celery")
HOSTS = ("web1", "web2", "web3")
REPORT = "#!/bin/sh\necho $DSYNC_LOCK_TOKEN $(date +%s.%N)\nfor _ in 1 2 3 4 5; do sleep 1; date +%s.%N; done\n"


class Application:
    def __init__(self, python: str, programs: Path, credentials: dict[str, str]) -> None:
        configure_proxy()
        Path("report.sh").write_text(REPORT)
        Path("report.sh").chmod(0o755)
        self.environment = credentials | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "HOME": str(Path.cwd()),
            "PYTHONPATH": ":".join(str(TOP / path) for path in ("tests/suites/soak", "tests/suites/sqs", "shared/python/src")),
            "PYTHONDONTWRITEBYTECODE": "1",
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "DSCTL_ENDPOINTS": ",".join(NODES),
            "AWS_ACCESS_KEY_ID": credentials["DSCTL_TOKEN"],
            "AWS_SECRET_ACCESS_KEY": "any",
            "AWS_CA_BUNDLE": "proxy.pem",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self._commands = {
            "proxy": ["haproxy", "-db", "-f", "haproxy.cfg"],
            "django": [python, "-m", "django", "dsync_worker", "--processes", "2"],
            "celery": [python, "-m", "celery", "--app", "shop.mail", "worker", "--concurrency", "2"],
        }
        for index, host in enumerate(HOSTS):
            # Each host prefers another node, so that every node serves reads.
            endpoints = ",".join(NODES[index:] + NODES[:index])
            self._commands[host] = ["env", f"DSCTL_ENDPOINTS={endpoints}", python, "-m", "shop.web", str(index + 1)]
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self.restarts: Counter[str] = Counter()
        self.start(*self._commands)

    def start(self, *names: str) -> None:
        for name in names:
            with open(f"{name}.log", "ab") as log:
                self._running[name] = subprocess.Popen(self._commands[name], env=self.environment, stdout=log, stderr=log)

    def stop(self, *names: str) -> None:
        processes = [self._running.pop(name) for name in names]
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait(90)

    def restart_exited(self) -> None:
        exited = [name for name, process in self._running.items() if process.poll() is not None]
        self.restarts.update(exited)
        self.start(*exited)

    def refused_follow_ups(self, error: str) -> Iterator[str]:
        """Yields the lines with which Celery's worker reports that error. The worker sends only the next tasks of chains."""
        yield from (line for line in Path("celery.log").read_text().splitlines() if error in line)
