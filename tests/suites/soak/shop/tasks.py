"""The Django tasks."""

import time

from django.tasks import task
from dsync_client import Reject
from dsync_client.django import Postpone, task_options

from shop.journal import record


@task
def order(name: str, attachment: str) -> str:
    ship.enqueue(name)
    return name * 20


@task
def ship(name: str) -> None:
    record("order done", name=name)


@task
def broken(retry: bool) -> None:
    raise ValueError("this task always fails") if retry else Reject("this task is invalid")


@task
@task_options(max_attempts=5)
def remind(name: str, due: float) -> None:
    """Postpones itself more often than it has attempts."""
    if time.time() < due:
        raise Postpone(1)
    record("reminder done", name=name)
