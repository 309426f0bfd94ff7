"""The Django tasks."""

from django.tasks import task
from dsync_client import Reject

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
