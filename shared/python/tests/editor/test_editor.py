"""Checks what Jedi, mypy and help() show for the public API. It needs these tools but no nodes, so `.ci/lint` runs it."""

from __future__ import annotations

import functools
import inspect
import pydoc
import re
import subprocess
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jedi  # type: ignore[import-untyped]
from typing_extensions import assert_type

import dsync_client as dsync
from dsync_client import aio

PROJECT = jedi.Project(Path(dsync.__file__).parents[1])

#: An application's variables have no annotations, so Jedi has to infer each type from the call that returned the object.
ASYNC_PROGRAM = """
from dsync_client.aio import AsyncClient
async def main():
    client = AsyncClient("localhost:8001")
    queue = client.queue("mails")
    jobs = await queue.pop()
    status = await queue.job("a")
    letters = await queue.dead_letters.list()
    schedules = await queue.cron.list()
    holders = await client.holders("a")
    value = await client.cache.read("a")
    answer = await client.ask("GET", "/")
    acquired = await client.lock("a").acquire()
    for job in await queue.pop():
        async with client.lock("a") as lock:
            """
BLOCKING_PROGRAM = re.sub(r"\.aio|Async|async |await ", "", ASYNC_PROGRAM)
#: The class of each expression in the blocking program.
CLASSES = {
    "client": "Client",
    "client.with_timeout(1)": "Client",
    "client.from_env()": "Client",
    "client.cache": "Cache",
    "queue": "Queue",
    "queue.cron": "Schedules",
    "queue.dead_letters": "DeadLetters",
    "job": "Job",
    "jobs[0]": "Job",
    "lock": "Lock",
    "acquired": "Lock",
    "status": "JobStatus",
    "letters[0]": "JobStatus",
    "schedules[0]": "Schedule",
    "holders[0]": "Holder",
    "value": "Value",
    "answer": "Answer",
}


def objects() -> Iterator[tuple[str, type]]:
    """Yields programs that end in an expression, each with the class of that expression."""
    for expression, name in CLASSES.items():
        yield BLOCKING_PROGRAM + expression, getattr(dsync, name)
        yield ASYNC_PROGRAM + expression, getattr(aio, f"Async{name}", getattr(dsync, name))


def members(cls: type) -> dict[str, Any]:
    """Returns the public members, except those that a named tuple inherits from `tuple`."""
    return {name: member for name, member in inspect.getmembers(cls) if not name.startswith("_") and not hasattr(tuple, name)}


def methods(cls: type) -> dict[str, Any]:
    return {name: member for name, member in members(cls).items() if inspect.isfunction(member) or inspect.ismethod(member)}


def script(code: str) -> Any:
    return jedi.Script(code, project=PROJECT, environment=jedi.InterpreterEnvironment())


class Editor(unittest.TestCase):
    def test_generated_methods_are_current(self) -> None:
        subprocess.run([sys.executable, Path(__file__).parents[2] / "tools/generate.py", "--check"], check=True)

    def test_jedi_completes_returned_objects(self) -> None:
        for code, cls in objects():
            with self.subTest(code.split()[-1], is_async="await" in code):
                fields = {name for name in getattr(cls, "__annotations__", ()) if not name.startswith("_")}
                completions = {one.name for one in script(f"{code}.").complete()}
                self.assertEqual((members(cls).keys() | fields) - completions, set())

    def test_jedi_shows_the_signature_and_docstring_of_every_method(self) -> None:
        for cls, code in {cls: code for code, cls in objects()}.items():
            for name, method in methods(cls).items():
                with self.subTest(f"{cls.__name__}.{name}"):
                    [shown] = script(f"{code}.{name}(").get_signatures()
                    # `locked` passes its options on to `lock`, and Jedi follows that.
                    origin = methods(cls)["lock"] if name == "locked" else method
                    expected = [one for one in inspect.signature(origin).parameters if one != "self"]
                    self.assertEqual((shown.name, [one.name for one in shown.params]), (name, expected))
                    self.assertEqual(shown.docstring(raw=True), inspect.getdoc(method))

    def test_help_describes_every_method_and_property(self) -> None:
        exported = [getattr(module, name) for module in (dsync, aio) for name in module.__all__]
        for cls in filter(inspect.isclass, exported):
            text, calls = pydoc.plain(pydoc.render_doc(cls)), methods(cls)
            for name, member in members(cls).items():
                with self.subTest(f"{cls.__name__}.{name}"):
                    if name in calls:
                        self.assertTrue(f" {name}(" in text, "help() shows no signature under this name")
                    if name in calls or isinstance(member, (property, functools.cached_property)):
                        self.assertTrue(member.__doc__, "the docstring is missing")


async def checked_by_mypy(client: dsync.Client, async_client: aio.AsyncClient) -> None:
    """Never called. In strict mode, mypy also fails if a line with an ignore comment has no error."""
    queue, async_queue = client.queue("mails"), async_client.queue("mails")
    assert_type(queue.push_many(["a"]), list[str])
    assert_type(queue.pop(), list[dsync.Job])
    assert_type(await async_queue.pop(), list[aio.AsyncJob])
    assert_type(queue.dead_letters.list(), list[dsync.JobStatus])
    assert_type(client.lock("a"), dsync.Lock)
    assert_type(async_client.lock("a"), aio.AsyncLock)
    queue.push("a", priority="high")  # type: ignore[arg-type]
    await async_queue.push("a", priority="high")  # type: ignore[arg-type]
    queue.pop()[0].nack(reason="failed")  # type: ignore[call-arg]


if __name__ == "__main__":
    unittest.main()
