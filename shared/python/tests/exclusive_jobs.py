"""The jobs of `pool_jobs` in a module that only one process can have imported at a time."""

from __future__ import annotations

import fcntl
import os
import time
from pathlib import Path

from pool_jobs import handle

__all__ = ["handle"]

_folder = Path(os.environ["BROKEN_IF"]).parent
# A file lock fails in the same way as a port that is in use, and cannot collide with other tests.
_lock = open(_folder / "lock", "w")
fcntl.flock(_lock, fcntl.LOCK_EX | (0 if (_folder / "blocking").exists() else fcntl.LOCK_NB))
while (_folder / "slow").exists():
    time.sleep(0.05)
