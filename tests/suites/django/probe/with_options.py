import time
from pathlib import Path

from django.tasks import TaskContext, task
from dsync_client import Reject
from dsync_client.django import Postpone, task_options


@task
@task_options(retry_on=[OSError, TypeError, Reject], max_attempts=3, backoff=0)
def flaky(error: str) -> object:
    if error == "bad return value":
        return object()
    raise {"listed": ConnectionError, "unlisted": KeyError, "reject": Reject}[error]("as ordered")


@task
@task_options(time_limit=0.5, max_attempts=1)
def hangs() -> None:
    time.sleep(600)


@task
@task_options(time_limit=0.5, max_attempts=1)
def hangs_with_cleanup(file: str) -> None:
    try:
        time.sleep(600)
    finally:
        Path(file).touch()


@task
@task_options(unique=lambda file, change: file, if_exists="again")
def indexes(file: str, change: int) -> None:
    """Records the change. While it processes the first one, two more arrive."""
    with open(file, "a") as index:
        print(change, file=index)
    for later in (2, 3) if change == 1 else ():
        indexes.using(queue_name=Path(file).name).enqueue(file, later)


@task(takes_context=True)
@task_options(unique=True)
def divides(context: TaskContext, number: int, by: int = 1) -> float:
    return number / by


@task
@task_options(unique=lambda customer, note="": note or None, group=lambda customer, note="": customer, max_attempts=2)
def syncs(customer: int, note: str = "") -> int:
    return customer


@task(takes_context=True)
@task_options(max_attempts=1)
async def waits_for(context: TaskContext, file: str, delay: float = 3600) -> int:
    if not Path(file).exists():
        raise Postpone(delay)
    return int(context.attempt)
