"""The driver of redis-py: by Sentinel if it knows several addresses, else by the one."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar
from urllib.parse import quote, unquote_to_bytes

from redis import ConnectionError, Redis, RedisError, Sentinel, TimeoutError
from redis.backoff import NoBackoff
from redis.exceptions import LockNotOwnedError, MasterDownError, OutOfMemoryError, TryAgainError
from redis.lock import Lock
from redis.retry import Retry

T = TypeVar("T")


def say(*words: object) -> None:
    line = " ".join(map(str, words)).replace("\n", " ")
    os.write(1, f"{line}\n".encode())


def steps() -> Iterator[str]:
    return (line.strip() for line in iter(sys.stdin.readline, ""))


def connect() -> Redis:
    nodes = [(host, int(port)) for host, port in (node.split(":") for node in os.environ["NODES"].split(","))]
    # The library's own repetitions go to the same node, without asking a Sentinel.
    options: dict[str, Any] = {"retry": Retry(NoBackoff(), 0), "socket_timeout": int(os.environ.get("TIMEOUT", 5))}
    if len(nodes) == 1:
        return Redis(*nodes[0], **options)
    client: Redis = Sentinel(nodes, sentinel_kwargs={"socket_timeout": 1}).master_for("dsync", **options)
    return client


def outcome(error: Exception) -> str:
    return "none" if isinstance(error, (MasterDownError, OutOfMemoryError, TryAgainError)) else "unknown"


def attempt(step: Callable[[], object]) -> None:
    try:
        step()
    except LockNotOwnedError:
        say("lost")
    except RedisError as error:
        say("failed", outcome(error), type(error).__name__, error)


def insist(call: Callable[[], T]) -> T:
    """Calls again after a fault, as an application does. Not if the scenario has set a time limit: it wants each answer."""
    while True:
        try:
            return call()
        except RedisError as error:
            is_fault = isinstance(error, (ConnectionError, TimeoutError, MasterDownError)) or "outcome unknown" in str(error)
            if "TIMEOUT" in os.environ or not is_fault:
                raise
            print("repeated after", type(error).__name__, error, file=sys.stderr)
            time.sleep(0.5)


def keep(lock: Lock, ttl: int, released: threading.Event) -> None:
    while not released.wait(ttl / 4):
        insist(lock.reacquire)


def hold(client: Redis, name: str, ttl: str, wait: str) -> None:
    lock = client.lock(name, timeout=int(ttl), sleep=0.5, blocking_timeout=int(wait), thread_local=False)
    if not insist(lock.acquire):
        return say("refused")
    say("held", lock.local.token.decode())
    released = threading.Event()
    renewals = threading.Thread(target=attempt, args=(lambda: keep(lock, int(ttl), released),), daemon=True)
    renewals.start()

    def release() -> None:
        released.set()
        renewals.join()
        lock.release()
        say("released")

    known = {
        "release": release,
        "check": lambda: say("valid" if insist(lock.owned) else "lost"),
        "renew": lambda: say("valid" if lock.reacquire() else "lost"),
    }
    for step in steps():
        attempt(known[step])


def words(command: str) -> list[bytes]:
    return [b"x" * int(word[1:]) if word.startswith("*") else unquote_to_bytes(word) for word in command.split()]


def shown(reply: object) -> str:
    if isinstance(reply, Exception):
        print(type(reply).__name__, reply, file=sys.stderr)
        return f"failed:{outcome(reply)}"
    if isinstance(reply, list):
        return " ".join(map(shown, reply))
    if isinstance(reply, bytes):
        return quote(reply)
    return "nil" if reply is None else str(reply)


def send(client: Redis, command: str) -> object:
    name, *arguments = words(command)
    return client.execute_command(name.decode(), *arguments)


def multi(client: Redis, commands: str) -> object:
    pipeline = client.pipeline()
    for command in commands.split(";"):
        send(pipeline, command)
    return pipeline.execute(raise_on_error=False)


def burst(client: Redis, count: str, command: str) -> object:
    def one(number: int) -> object:
        try:
            return insist(lambda: send(client, command.replace("#", str(number))))
        except RedisError as error:
            return error

    with ThreadPoolExecutor(int(count)) as threads:
        return list(threads.map(one, range(int(count))))


def run(client: Redis, step: str) -> None:
    first, _, rest = step.partition(" ")
    if first == "multi":
        say("got", shown(multi(client, rest)))
    elif first == "burst":
        say("got", shown(burst(client, *rest.split(" ", 1))))
    else:
        say("got", shown(send(client, step)))


def commands(client: Redis) -> None:
    for step in steps():
        attempt(partial(run, client, step))


def main(step: str, *more: str) -> None:
    client = connect()
    # So a fault meets a client that has chosen its node.
    insist(client.ping)
    say("ready")
    next(steps())
    attempt(lambda: hold(client, *more) if step == "hold" else commands(client))
    sys.stdin.read()


main(*sys.argv[1:])
