"""What the tests share beside their fixtures."""

import importlib
from collections.abc import Callable
from subprocess import Popen

from django.tasks import Task, TaskResult

#: Longer than anything here takes.
LONG = 60

Drain = Callable[..., str]
Start = Callable[..., Popen[str]]
Until = Callable[[Callable[[], object]], None]
Signals = Callable[[], list[dict[str, object]]]


def task(name: str, queue: str) -> Task:
    return getattr(importlib.import_module("probe.tasks"), name).using(queue_name=queue)


def fresh(result: TaskResult) -> TaskResult:
    return result.task.get_result(result.id)
