"""The traffic of one of three application hosts. Usage: python -m shop.web NUMBER

Calls may fail. They only record what happened, and checks.py decides whether that was correct.
"""

import itertools
import os
import random
import subprocess
import sys
import time
import uuid
from collections import deque
from collections.abc import Callable
from functools import partial, update_wrapper
from threading import Thread

import django
from django.core.cache import cache
from django.http import HttpRequest
from django.tasks import default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django_ratelimit import core as ratelimit

from shop import impatient, limiter, lists, mail, news, proxied, tasks
from shop.journal import BACKLOG, BROKEN, record
from shop.recipes import block

HOST = int(sys.argv[1])
versions = itertools.count(1)
recent_orders: deque[tuple[str, str]] = deque(maxlen=5)


def enqueue_order(size: int = 2000) -> None:
    name = uuid.uuid4().hex
    result = tasks.order.enqueue(name, "x" * size)
    record("order", name=name)
    recent_orders.append((result.id, name))


def enqueue_backlog() -> None:
    while BACKLOG.exists():
        enqueue_order(60_000)
        time.sleep(0.2)


def enqueue_broken() -> None:
    """Enqueues at most 600 tasks in a round. The doctor warns once a fifth of the recent jobs have died."""
    for _ in range(600):
        if not BROKEN.exists():
            return
        record("broken", name=tasks.broken.enqueue(retry=random.random() < 0.02).id.partition(":")[0])
        time.sleep(0.1)
    while BROKEN.exists():
        time.sleep(1)


def read_result() -> None:
    if not recent_orders:
        return
    result_id, name = recent_orders[0]
    try:
        result = tasks.order.get_result(result_id)
    except TaskResultDoesNotExist:
        record("result missing", name=name)
        return
    if result.status == "SUCCESSFUL":
        record("result", name=name, correct=result.return_value == name * 20)


def send_mail() -> None:
    name = uuid.uuid4().hex
    (mail.render.s(name) | mail.send.s()).delay()
    record("mail", name=name)


def send_newsletters() -> None:
    """Fills the memory with large Celery chains, which the worker must finish while it is full."""
    while BACKLOG.exists():
        name = uuid.uuid4().hex
        (mail.render_newsletter.s(name, "x" * 100_000) | mail.send_newsletter.s()).delay()
        record("newsletter", name=name)
        time.sleep(0.5)


def enqueue_reminder() -> None:
    name = uuid.uuid4().hex
    tasks.remind.enqueue(name, due=time.time() + 12)
    record("reminder", name=name)


def write_pair() -> None:
    impatient.write_pair(HOST)


def write_price() -> None:
    version = next(versions)
    if version % 10:
        cache.set(f"price-{HOST}", version, timeout=None)
    else:
        cache.delete(f"price-{HOST}")
    record("write", key=HOST, version=version)


def read_price() -> None:
    key, start = random.randint(1, 3), time.time()
    record("read", key=key, start=start, version=cache.get(f"price-{key}"))


def cache_page() -> None:
    """Fills the cache within a few minutes, so that it evicts for most of the run."""
    cache.set(f"page-{uuid.uuid4().hex}", os.urandom(50_000), timeout=3600)


def count_request() -> None:
    window = ratelimit._get_window("visitor", 60)
    usage = ratelimit.get_usage(HttpRequest(), "login", key=lambda *_: "visitor", rate="100/m", increment=True)
    if not usage["count"]:
        raise RuntimeError("the rate limiter could not count the request")
    if window == ratelimit._get_window("visitor", 60):
        record("count", window=window, count=usage["count"])


def hold_lock() -> None:
    with default_task_backend.client.lock("billing") as lock:
        record("grant", token=lock.token)
        start = time.time()
        time.sleep(0.5)
        end = time.time()
        lock.check()
        record("hold", lock="billing", token=lock.token, start=start, end=end)


def run_cron_job() -> None:
    """Runs the recipe once a minute. The clock of the third host is 10 seconds late."""
    time.sleep(60 - (time.time() - (10 if HOST == 3 else 0)) % 60)
    minute = time.time() // 60
    job = subprocess.run(block("use/locks.md", "--hold-at-least"), shell=True, capture_output=True, text=True, check=False)
    if job.stdout:
        token, *times = job.stdout.split()
        record("cron", lock="report", token=int(token), start=float(times[0]), end=float(times[-1]), minute=minute)
    if job.returncode:
        raise RuntimeError(f"exit code {job.returncode}: {job.stderr}")


def repeat(call: Callable[[], None], pause: float) -> None:
    while True:
        start = time.time()
        try:
            call()
        except Exception as error:
            message = f"{type(error).__name__}: {error}"
            record("error", call=call.__name__, host=HOST, start=start, error=message, code=getattr(error, "code", None))
        else:
            record("ok", call=call.__name__, host=HOST, start=start)
        time.sleep(pause)


def at_this_host(call: Callable[[int], None]) -> Callable[[], None]:
    return update_wrapper(partial(call, HOST), call)


TRAFFIC: list[tuple[Callable[[], None], float]] = [
    (enqueue_order, 2),
    *[(enqueue_backlog, 2)] * 2,
    (enqueue_broken, 2),
    (read_result, 4),
    (send_mail, 4),
    (send_newsletters, 2),
    (enqueue_reminder, 15),
    (write_pair, 1),
    (impatient.read_pair, 1),
    (impatient.visit, 3),
    (write_price, 1),
    (read_price, 0.2),
    (cache_page, 1),
    (count_request, 1),
    (hold_lock, 2),
    (run_cron_job, 1),
    (lists.push_to_lists, 4),
    (at_this_host(lists.pop_reliably), 0.5),
    (lists.pop_plainly, 0.5),
    (limiter.limit_rate, 0.5),
    (at_this_host(news.publish), 2),
    (at_this_host(news.subscribe), 1),
    (at_this_host(proxied.add_point), 2),
    (at_this_host(proxied.replace_banner), 2),
    (proxied.push_invoice, 2),
    (proxied.take_invoices, 2),
]

django.setup()
for arguments in TRAFFIC:
    Thread(target=repeat, args=arguments).start()
