"""Functions for the workers of `test_pool`. A payload names what to do."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from dsync_client import Client, Job, Reject, Retry, TimeLimitExceeded

# As applications do it. It must not end running jobs.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))

if os.path.exists(os.environ.get("BROKEN_IF", "")):
    raise ImportError("half of a release")

RESULTS = {"text": "é", "bytes": b"\xff", "json": {"a": (1,)}, "zero": 0, "none": None, "odd": object(), "large": "x" * 600_000}
_kept: list[bytes] = []


def handle(job: Job) -> object:
    # In one write: the processes share the pipe.
    os.write(1, f"{job.text} {os.getpid()}\n".encode())
    if job.text == "retry":
        raise Retry("later", delay=1e12)
    if job.text == "flaky" and job.attempt == 1:
        raise Retry("once")
    if job.text == "postpone":
        job.release(delay=0.2)
    if job.text == "reject":
        raise Reject("never")
    if job.text == "exit":
        os._exit(0)
    if job.text == "interrupt":
        raise KeyboardInterrupt
    if job.text == "grow":
        _kept.append(b"x" * (200 << 20))
    if job.text.startswith("push:"):
        _, queue, text = job.text.split(":", 2)
        # Until the threads of the other queue have found it empty.
        time.sleep(0.3)
        Client.from_env().queue(queue).push(text)
    if job.text.startswith("call:"):
        return Client.from_env().queue(job.text[5:]).result("child")
    if job.text == "term":
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(1)
    if job.text == "abort":
        threading.Timer(0.3, os._exit, [1]).start()
    if job.text == "sleep":
        time.sleep(600)
    if job.text == "program":
        with Client.from_env().lock(job.id, ttl=600):
            # It keeps the output of the worker open.
            subprocess.run(["sh", "-c", "echo program $$; exec sleep 600"], check=True)
    if job.text == "signal":
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
    if job.text == "alarm":
        signal.signal(signal.SIGALRM, lambda *_: 1 / 0)
        signal.alarm(1)
    if job.text == "term-and-fail":
        os.kill(os.getpid(), signal.SIGTERM)
        raise RuntimeError
    if job.text == "await":
        return _clean_up()
    if job.text == "hang-in-library":
        _hang_in_library()
    if job.text in ("ignore-limit", "return-at-limit"):
        _ignore_limit(then_hang=job.text == "ignore-limit")
    if job.text == "block-loop":
        return _block_loop()
    if job.text == "spin":
        # It holds the GIL, so no other thread of this process runs.
        re.match(r"(a+)+$", "a" * 64 + "b")
    while job.text.startswith("/") and not os.path.exists(job.text):
        time.sleep(0.05)
    if "error" in job.headers:
        raise ValueError(job.headers["error"])
    if job.text == "late":
        time.sleep((job.time_limit or 0) + 0.2)
        return "late"
    while job.text == "give-up" and not job.timed_out:
        time.sleep(0.05)
    if "then" in job.headers:
        # As the kernel does when memory runs out: to one process, or to all of a container.
        if job.headers["then"] == "kill all":
            os.kill(os.getppid(), signal.SIGKILL)
        if job.headers["then"] == "kill container":
            _kill_other_processes()
        os.kill(os.getpid(), signal.SIGKILL)
    return RESULTS.get(job.text)


def _kill_other_processes() -> None:
    """Kills the supervisor and its other children. All are stopped first, so that none can react to the death of another."""
    supervisor = multiprocessing.parent_process()
    assert supervisor and supervisor.pid
    pids = [supervisor.pid]
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):  # The process has exited.
            if f"\nPPid:\t{supervisor.pid}\n".encode() in status.read_bytes() and int(status.parent.name) != os.getpid():
                pids.append(int(status.parent.name))
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


async def _clean_up() -> None:
    try:
        os.write(1, b"awaiting 0\n")
        await asyncio.sleep(600)
    finally:
        os.write(1, b"cleaned 0\n")


class _Hanging:
    def __deepcopy__(self, memo: object) -> None:
        time.sleep(600)


def _hang_in_library() -> None:
    subprocess.Popen(["sleep", "600"])
    try:
        # The frames of the library alone would fill the job's error.
        copy.deepcopy([[[[[[[[[[_Hanging()]]]]]]]]]])
    except Exception:
        os.write(1, b"caught 0\n")
    finally:
        time.sleep(0.5)
        os.write(1, b"cleaned 0\n")


def _ignore_limit(then_hang: bool) -> None:
    try:
        time.sleep(600)
    except TimeLimitExceeded:
        os.write(1, b"ignored 0\n")
    if then_hang:
        time.sleep(600)


async def _block_loop() -> None:
    try:
        time.sleep(600)
    finally:
        os.write(1, b"cleaned 0\n")


def generate(job: Job) -> object:
    return (one for one in job.text)
