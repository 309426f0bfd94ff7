import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from django.dispatch import receiver
from django.tasks import TaskContext, TaskResult, default_task_backend, task
from django.tasks.signals import task_finished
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
def gives(what: str) -> object:
    return {"nan": float("nan"), "inf": [float("inf")], "name": os.fsdecode(b"\xff"), "large": "x" * 600_000}.get(what, object())


@task
def raises(name: str) -> None:
    raise {"exit": SystemExit, "interrupt": KeyboardInterrupt}[name]("at once")


@task
def changes(context: dict[str, object], ids: list[int]) -> int:
    context["row"] = object()
    return ids.pop()


@task
def sleeps(seconds: float) -> str:
    time.sleep(seconds)
    return "rested"


@task
async def awaits_for_ever(file: str, returns: bool = False) -> None:
    try:
        await asyncio.sleep(600)
    except asyncio.CancelledError:
        if not returns:
            raise
    finally:
        Path(file).write_text(str(os.getpid()))


@task
def enqueues(*queues: str) -> None:
    if queues:
        enqueues.using(queue_name=queues[0]).enqueue(*queues[1:])


@task
def meets(folder: str, number: int, count: int) -> None:
    """It waits until so many have begun. Number 0 then kills its process, and the others wait for the next."""
    Path(folder, f"{number}-{os.getpid()}").touch()
    while len(os.listdir(folder)) < count + bool(number):
        time.sleep(0.05)
    if not number:
        os.kill(os.getpid(), signal.SIGKILL)


@task(takes_context=True)
def notes_its_id(context: TaskContext) -> None:
    print(context.task_result.id, file=sys.stderr)


if os.environ.get("RELEASE") == "2":

    @task
    def added() -> str:
        return "new"


@task(takes_context=True)
def succeeds_at(context: TaskContext, attempt: int, delay: int = 0) -> str:
    if context.attempt < attempt:
        raise Retry("not yet", delay=delay)
    return str(context.task_result.id)


@task(takes_context=True)
def hangs_once(context: TaskContext, file: str) -> int:
    if not Path(file).exists():
        Path(file).write_text(str(os.getpid()))
        time.sleep(600)
    return int(context.attempt)


def undeclared(file: str) -> None:
    Path(file).touch()


@receiver(task_finished)
def note(task_result: TaskResult, **_: object) -> None:
    """What the signal says, and whether a reader finds the same at this moment."""
    if task_result.args[:1] == ["kill the receiver"]:
        os.kill(os.getpid(), signal.SIGKILL)
    if "SIGNALS" in os.environ:
        stored = task_result.task.get_result(task_result.id)
        names = ("status", "_return_value", "started_at", "last_attempted_at", "finished_at", "attempts")
        differences = [name for name in names if getattr(stored, name) != getattr(task_result, name)]
        differences += ["errors"] * (stored.errors[-1:] != task_result.errors[-1:])
        with open(os.environ["SIGNALS"], "a") as file:
            print(json.dumps({"id": task_result.id, "status": task_result.status, "differences": differences}), file=file)


@task
def send_mail(html: str, follow_up_queue: str | None = None) -> None:
    if follow_up_queue:
        send_mail.using(queue_name=follow_up_queue).enqueue(html)


@task
def sends_mails(queue: str, count: int, size: int) -> None:
    for _ in range(count):
        send_mail.using(queue_name=queue).enqueue("x" * size)


@task
def runs_a_program(file: str) -> None:
    if not Path(file).exists():
        subprocess.run(["sh", "-c", 'echo $$ > "$0"; exec sleep 600', file], check=True)


@task
def stops_its_worker() -> None:
    signal.raise_signal(signal.SIGTERM)
    raise KeyError("every time")


@task
def sets_an_alarm() -> None:
    def ring(*_: object) -> None:
        raise TimeoutError

    signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    time.sleep(600)


@task
def counts_leased(queue: str) -> int:
    # A receiver turns prefetching off.
    task_finished.disconnect(note)
    return int(default_task_backend.client.queue(queue).stats()["leased"])
