"""What the tests share beside their fixtures."""

import importlib
import json
import os
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen, check_output
from typing import Any

from django.tasks import Task, TaskResult

#: Longer than anything here takes.
LONG = 60

Drain = Callable[..., str]
Start = Callable[..., Popen[str]]
Until = Callable[[Callable[[], object]], None]
Signals = Callable[[], list[dict[str, object]]]


def task(name: str, queue: str, module: str = "tasks") -> Task:
    return getattr(importlib.import_module(f"probe.{module}"), name).using(queue_name=queue)


def fresh(result: TaskResult) -> TaskResult:
    return result.task.get_result(result.id)


def dsctl(*arguments: str) -> Any:
    """Runs dsctl against the shared cluster, and returns its JSON output."""
    program, node = Path(os.environ["DSYNC_DSD"]).with_name("dsctl"), json.loads(os.environ["OPTIONS"])["nodes"][0]
    return json.loads(check_output([program, "-e", node, *arguments, "-o", "json"], env={}, timeout=LONG))
