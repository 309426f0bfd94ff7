import asyncio
import os
import time
from pathlib import Path
from typing import Any

from django.tasks import TaskContext, task
from dsync_client import Retry


@task
def echo(*args: Any, **kwargs: Any) -> Any:
    return [args, kwargs]


@task
async def awaited(number: int) -> int:
    await asyncio.sleep(0)
    return number * 2


@task
def fails(text: str) -> None:
    raise KeyError(text)


@task
def gives(size: int) -> object:
    return "x" * size or object()


@task(takes_context=True)
def succeeds_at(context: TaskContext, attempt: int) -> str:
    if context.attempt < attempt:
        raise Retry("not yet", delay=0)
    return str(context.task_result.id)


@task(takes_context=True)
def hangs_once(context: TaskContext, file: str) -> int:
    if not Path(file).exists():
        Path(file).write_text(str(os.getpid()))
        time.sleep(600)
    return int(context.attempt)


def undeclared(file: str) -> None:
    Path(file).touch()
