"""What the tests of `python -m dsync_client work` share."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from support import LEASE, LONG, NODES, Case, aside


class PoolCase(Case):
    def setUp(self) -> None:
        super().setUp()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def start(self, *flags: str, function: str = "pool_jobs:handle", setup: str = "") -> None:
        """Its jobs cannot be imported while the folder has the file `broken`. The supervisor runs the code in `setup` first."""
        program = ["-c", f"{setup}\nimport runpy; runpy.run_module('dsync_client', run_name='__main__')"]
        command = [sys.executable, *(program if setup else ["-m", "dsync_client"]), "work", function]
        command += ["-q", self.name, "-e", NODES[0], "--lease", str(LEASE), *flags]
        pipe, variables = subprocess.PIPE, {**os.environ, "BROKEN_IF": str(self.folder / "broken")}
        # Also if the tests run under `nohup`.
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        self.pool = subprocess.Popen(command, bufsize=0, stdout=pipe, stderr=pipe, env=variables, start_new_session=True)
        self.addCleanup(_end, self.pool)

    def begun(self) -> tuple[str, int]:
        """The payload of the next job that begins, and its process."""
        assert self.pool.stdout
        text, pid = aside(self.pool.stdout.readline).result(LONG).decode().split()
        return text, int(pid)

    def logs(self, text: str) -> None:
        """Waits for a line with it."""
        assert self.pool.stderr
        while text not in (line := aside(self.pool.stderr.readline).result(LONG).decode()):
            self.assertTrue(line, "it has ended")

    def ended(self, code: int = 0) -> str:
        """Waits for all its processes, and gives their log."""
        log = self.pool.communicate(timeout=LONG)[1].decode()
        self.assertEqual(self.pool.returncode, code, log)
        return log


def _end(pool: subprocess.Popen[bytes]) -> None:
    with pool:
        for number in (signal.SIGINT, signal.SIGTERM):
            pool.send_signal(number)
