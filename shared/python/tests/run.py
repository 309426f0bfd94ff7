"""Runs the tests, each class in a process of its own: they mostly wait, so side by side they take little time.

    DSYNC_NODES=HOST:PORT DSYNC_DSD=… DSYNC_DSCTL=… DSYNC_PORT=… DSYNC_SECOND_PORT=… PYTHONPATH=src python3 tests/run.py [MODULE…]
"""

from __future__ import annotations

import concurrent.futures
import importlib
import os
import subprocess
import sys
import unittest
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
#: Processes at a time.
WIDTH = 12


def classes(module: str) -> list[str]:
    found = vars(importlib.import_module(module)).items()
    cases = [(name, one) for name, one in found if isinstance(one, type) and issubclass(one, unittest.TestCase)]
    return [f"{module}.{name}" for name, one in cases if unittest.defaultTestLoader.getTestCaseNames(one)]


def passes(name: str) -> bool:
    variables = {**os.environ, "PYTHONPATH": os.pathsep.join([os.environ.get("PYTHONPATH", ""), str(FOLDER)])}
    command = [sys.executable, "-m", "unittest", "-v", name]
    ended = subprocess.run(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(ended.stdout if ended.returncode else f"{name}: {' '.join(ended.stdout.splitlines()[-3:])}", flush=True)
    return ended.returncode == 0


def main() -> bool:
    # Those with the longest waits come first.
    modules = sys.argv[1:] or sorted((file.stem for file in FOLDER.glob("test_*.py")), reverse=True)
    with concurrent.futures.ThreadPoolExecutor(WIDTH) as pool:
        results = list(pool.map(passes, [name for module in modules for name in classes(module)]))
    return bool(results) and all(results)


if __name__ == "__main__":
    sys.exit(not main())
