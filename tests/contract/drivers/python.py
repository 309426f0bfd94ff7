"""The driver of the Python client."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import gc
import os
import pickle
import select
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from dsync_client import Client, Deadlock, Error, Job, Lock, LockLost, NotAcquired, Queue


def say(*words: object) -> None:
    line = " ".join(map(str, words)).replace("\n", " ")
    os.write(1, f"{line}\n".encode())


def read_line() -> bytes:
    # Python does not handle a signal that arrives just before a blocking call until that call returns.
    while not select.select([0], [], [], 0.2)[0]:
        pass
    with open(0, "rb", buffering=0, closefd=False) as unbuffered:
        return unbuffered.readline()


def steps() -> Iterator[str]:
    return (line.decode().strip() for line in iter(read_line, b""))


def report(error: Error) -> None:
    if isinstance(error, NotAcquired):
        say("refused")
    elif isinstance(error, LockLost):
        say("lost", error)
    else:
        say("failed", error.outcome, error)


def fork() -> None:
    child = os.fork()
    if child == 0:
        sys.exit(0)
    os.waitpid(child, 0)
    say("forked")


def tell_loss(lost: threading.Event) -> None:
    lost.wait()
    say("lost")


def keep(lock: Lock, other_thread: ThreadPoolExecutor) -> None:
    with contextlib.ExitStack() as block:
        block.enter_context(lock)
        say("held", lock.token)
        threading.Thread(target=tell_loss, args=(lock.lost,), daemon=True).start()
        for step in steps():
            if step == "check":
                lock.check()
                say("valid")
            elif step == "fork":
                fork()
            elif step == "second":
                say("held", other_thread.submit(lambda: lock.__enter__().token).result())
            elif step == "drop":
                block.pop_all()
                return
            else:
                break
    say("released")


def hold(client: Client, name: str, ttl: str, wait: str) -> None:
    other_thread = ThreadPoolExecutor(1)
    try:
        keep(client.lock(name, ttl=int(ttl), wait=int(wait), owner=os.environ["OWNER"]), other_thread)
    except KeyboardInterrupt:
        say("cancelled")
    except Error as error:
        report(error)
        for step in steps():
            if step == "copy":
                again = pickle.loads(pickle.dumps(copy.deepcopy(error)))
                assert (type(again), str(again), again.outcome) == (type(error), str(error), error.outcome)
                say("copied")
    gc.collect()
    sys.stdin.read()


def nest(client: Client, mode: str, outer: str, inner: str, tasks: str) -> None:
    def lock(name: str) -> Lock:
        return client.lock(name, shared=mode == "shared", permits=2 if mode == "permits" else None, owner=os.environ["OWNER"])

    def enter() -> None:
        try:
            with lock(inner):
                say("entered")
                while not os.path.exists("gate"):
                    time.sleep(0.05)
        except Deadlock:
            say("deadlock")

    with lock(outer), ThreadPoolExecutor() as pool:
        say("held")
        next(steps())
        for _ in range(int(tasks) - 1):
            pool.submit(enter)
        enter()
    say("released")


def push(queue: Queue, payload: str, id: str | None = None) -> None:
    while True:
        try:
            queue.push(payload, id=id)
            say("pushed")
        except Error as error:
            report(error)
            id = error.job_id
        if next(steps(), None) is None:
            return


def batch(queue: Queue, count: str) -> None:
    try:
        queue.push_many(["ok"] * int(count))
        say("pushed")
    except Error as error:
        if len(error.undone) < int(count):
            say("partly")
        else:
            report(error)


def handle(job: Job) -> None:
    say("started")
    if job.text == "fork":
        fork()
    while job.text in ("gate", "fork") and not os.path.exists("gate"):
        time.sleep(0.05)
    if job.text == "fail":
        raise ValueError("é☃" * 100 + os.fsdecode(b"\xff\xfe\0\n+&%zz") + "é☃" * 2000)
    if job.text == "flaky" and not os.path.exists("flaky"):
        os.mkdir("flaky")
        raise ValueError("flaky")
    if job.text == "crash":
        raise asyncio.CancelledError
    if job.text == "quit":
        sys.exit(0)
    say("ended")


async def handle_later(job: Job) -> None:
    await asyncio.to_thread(handle, job)


def main(step: str, name: str, *more: str) -> None:
    nodes, timeout = os.environ["NODES"].split(","), os.environ.get("TIMEOUT")
    token = os.environ.get("DSCTL_TOKEN")
    client = Client(*nodes, token=token, timeout=int(timeout)) if timeout else Client(*nodes, token=token)
    queue = client.queue(name)
    say("ready")
    next(steps())
    if step == "hold":
        hold(client, name, *more)
    elif step == "nest":
        nest(client, name, *more)
    elif step == "push":
        push(queue, *more)
    elif step == "batch":
        batch(queue, *more)
    elif step == "hurry":
        queue.work(handle, lease=int(more[0]), grace=1)
    else:
        lease = None if more[0] == "-" else int(more[0])
        if failed := queue.work(handle_later if step == "defer" else handle, lease=lease, drain=step != "work"):
            sys.exit(82 if failed.dead else 75)


main(*sys.argv[1:])
