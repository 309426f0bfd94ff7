"""What the tests share. They run against real nodes: DSYNC_NODES has their addresses."""

from __future__ import annotations

import asyncio
import concurrent.futures
import functools
import logging
import os
import socket
import subprocess
import sys
import textwrap
import threading
import time
import unittest
import uuid
from collections.abc import Callable, Coroutine
from typing import Any, Optional, TypeVar

from proxy import Proxy, Rule

from dsync_client import Client, Error
from dsync_client.aio import AsyncClient

NODES = os.environ["DSYNC_NODES"].split(",")
#: Longer than anything here takes, and far shorter than `LEASE`.
LONG = 40
#: What is wrongly held for so long is not free again within a test.
LEASE = 600

T = TypeVar("T")

logging.getLogger("dsync_client").addHandler(logging.NullHandler())


class Case(unittest.TestCase):
    """Each test has a client, and a name of its own for a lock, a queue and a key."""

    def setUp(self) -> None:
        self.client, self.name = Client(*NODES), uuid.uuid4().hex
        self.addCleanup(self.client.close)
        self.queue, self.cache = self.client.queue(self.name), self.client.cache

    def until(self, condition: Callable[[], object]) -> None:
        end = time.monotonic() + LONG
        while not condition():
            self.assertLess(time.monotonic(), end, "the condition did not come true")
            time.sleep(0.05)

    def proxy(self, rule: Optional[Rule] = None) -> Proxy:
        proxy = Proxy(NODES[0], rule)
        self.addCleanup(proxy.stop)
        return proxy

    def nowhere(self) -> str:
        """An address that refuses connections."""
        bound = socket.socket()
        self.addCleanup(bound.close)
        bound.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{bound.getsockname()[1]}"

    def program(self, code: str) -> Program:
        """Starts Python with `client`, `name` and `queue`."""
        program = Program(f"client, name = Client(*{NODES!r}), {self.name!r}; queue = client.queue(name)", code)
        self.addCleanup(program.end)
        return program

    def shown(self, part: str, name: Optional[str] = None) -> list[dict[str, Any]]:
        """The `holders` or `waiters` of a lock."""
        try:
            return list(self.client.ask("GET", f"/v1/lock/show/{name or self.name}").document[part])
        except Error as error:
            self.assertEqual(error.code, "not_found")
            return []

    def take_away(self, token: int, name: Optional[str] = None) -> None:
        self.client.ask("POST", f"/v1/lock/force-release/{name or self.name}", {"token": token, "reason": "test"})

    def counts(self) -> dict[str, int]:
        """The jobs of the queue by state, and how many were `acked` and have `failed`; without what is 0."""
        stats = self.client.ask("GET", f"/v1/queue/stats/{self.name}").document
        every = {**stats, **stats["totals"]}
        return {one: every[one] for one in ("ready", "delayed", "leased", "dead", "acked", "failed") if every[one]}

    def jobs(self, state: str) -> list[dict[str, Any]]:
        return list(self.client.ask("GET", f"/v1/queue/peek/{self.name}", {"state": state}).document["items"])

    def limit(self, **limits: int) -> None:
        self.client.ask("POST", f"/v1/queue/limit/{self.name}", limits)


class AsyncCase(Case):
    def setUp(self) -> None:
        super().setUp()
        self.aio = AsyncClient(*NODES)


def awaited(test: Callable[[T], Coroutine[Any, Any, None]]) -> Callable[[T], None]:
    """Runs a test in an event loop of its own."""

    @functools.wraps(test)
    def run(self: T) -> None:
        asyncio.run(asyncio.wait_for(test(self), 2 * LONG))

    return run


async def eventually(condition: Callable[[], object]) -> None:
    """For a test that is `awaited`, which ends it if the condition never comes true."""
    while not condition():
        await asyncio.sleep(0.05)


def aside(function: Callable[[], T]) -> concurrent.futures.Future[T]:
    """Calls a function in a new thread, which does not keep the tests from ending if it hangs."""
    future: concurrent.futures.Future[T] = concurrent.futures.Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class Program:
    """A process that is signalled, stopped or forked."""

    def __init__(self, *code: str) -> None:
        # A shell starts programs in the background with Ctrl-C ignored.
        head = "import os, signal, sys, threading, time; from dsync_client import *\n"
        head += "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        text = head + "\n".join(textwrap.dedent(part) for part in code)
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([sys.executable, "-Bu", "-c", text], stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def line(self) -> str:
        """The next line that it prints."""
        assert self._process.stdout and self._process.stderr
        line: str = aside(self._process.stdout.readline).result(LONG)
        assert line, f"it has ended: {self._process.stderr.read()}"
        return line.strip()

    def logged(self) -> str:
        assert self._process.stderr
        return str(aside(self._process.stderr.readline).result(LONG))

    def go_on(self) -> None:
        """Ends one call of `input`."""
        assert self._process.stdin
        print(file=self._process.stdin, flush=True)

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def code(self) -> int:
        return self._process.wait(LONG)

    def end(self) -> None:
        self._process.kill()
        with self._process:
            pass
