"""The clients of the soak that are not written in Rust. Usage: visitors.py lock|queue|cache NODES SECONDS

Each takes turns with the others while nodes fail. A call may fail; what was acknowledged must hold.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
import botocore.config
import botocore.exceptions
from dsync_client import Client, Error
from dsync_client.aio import AsyncClient

ROLE, NODES, END = sys.argv[1], sys.argv[2], time.monotonic() + float(sys.argv[3])
FAILURES = (Error, subprocess.CalledProcessError, botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError)
client = Client(NODES)
successes: Counter[str] = Counter()


def dsctl(*words: str) -> str:
    """What a command prints."""
    return subprocess.run(["dsctl", "-e", NODES, *words], check=True, capture_output=True, text=True).stdout


def take_turns(*visitors: Callable[[], None], pause: float = 0.3) -> None:
    """Runs each again and again, side by side."""

    def repeat(visitor: Callable[[], None]) -> None:
        while time.monotonic() < END:
            try:
                visitor()
                successes[visitor.__name__] += 1
            except FAILURES:
                pass
            time.sleep(pause)
        assert successes[visitor.__name__] > 0, f"{visitor.__name__} has never succeeded"

    with ThreadPoolExecutor(len(visitors)) as pool:
        list(pool.map(repeat, visitors))


def locks() -> None:
    """Those who have held the lock to the end never overlap, and their tokens rise."""
    holds: list[tuple[float, float, int]] = []

    def blocking() -> None:
        with client.lock("visited", ttl=15, wait=10) as lock:
            begun = time.time()
            time.sleep(0.02)
            hold = (begun, time.time(), lock.token)
        holds.append(hold)

    async def hold_one() -> None:
        async with AsyncClient(NODES) as own:
            async with own.lock("visited", ttl=15, wait=10) as lock:
                begun = time.time()
                await asyncio.sleep(0.02)
                hold = (begun, time.time(), lock.token)
            holds.append(hold)

    def with_asyncio() -> None:
        asyncio.run(hold_one())

    def by_dsctl() -> None:
        script = "date +%s.%N; sleep 0.02; date +%s.%N; echo $DSYNC_LOCK_TOKEN"
        begun, ended, token = dsctl("lock", "run", "visited", "--ttl", "15s", "--wait", "10s", "--", "sh", "-c", script).split()
        holds.append((float(begun), float(ended), int(token)))

    take_turns(blocking, with_asyncio, by_dsctl)
    holds.sort()
    for earlier, later in zip(holds, holds[1:], strict=False):
        assert earlier[1] <= later[0] and earlier[2] < later[2], (earlier, later)


def jobs() -> None:
    """Every job whose push was acknowledged is delivered."""
    pushed: set[str] = set()
    seen: set[str] = set()
    queue, first = client.queue("visited"), NODES.split(",")[0]
    patience = botocore.config.Config(read_timeout=15, retries={"max_attempts": 1}, proxies={})
    keys: dict[str, Any] = {"aws_access_key_id": "any", "aws_secret_access_key": "any", "region_name": "us-east-1"}
    sqs, url = boto3.client("sqs", endpoint_url=f"http://{first}", config=patience, **keys), f"http://{first}/0/visited"

    def push(send: Callable[[str], object]) -> None:
        payload = uuid.uuid4().hex
        send(payload)
        pushed.add(payload)

    def take() -> None:
        for job in queue.pop(10, lease=5):
            seen.add(job.text)
            job.ack()

    def blocking() -> None:
        push(lambda payload: queue.push(payload, max_attempts=0))
        take()

    async def exchange(payload: str) -> None:
        async with AsyncClient(NODES) as own:
            await own.queue("visited").push(payload, max_attempts=0)
            pushed.add(payload)
            for job in await own.queue("visited").pop(2, lease=5):
                seen.add(job.text)
                await job.ack()

    def with_asyncio() -> None:
        asyncio.run(exchange(uuid.uuid4().hex))

    def by_dsctl() -> None:
        push(lambda payload: dsctl("queue", "push", "visited", payload, "--max-attempts", "0"))
        for job in json.loads(dsctl("queue", "pop", "visited", "--lease", "5s", "-o", "json"))["items"]:
            seen.add(job["payload"])
            dsctl("queue", "ack", "visited", job["receipt"])

    def by_sqs() -> None:
        push(lambda payload: sqs.send_message(QueueUrl=url, MessageBody=payload))
        for message in sqs.receive_message(QueueUrl=url, VisibilityTimeout=5).get("Messages", []):
            seen.add(message["Body"])
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    take_turns(blocking, with_asyncio, by_dsctl, by_sqs)
    while pushed - seen:
        assert time.monotonic() < END + 90, f"lost: {pushed - seen}"
        try:
            take()
        except FAILURES:
            pass
        time.sleep(0.2)


def values() -> None:
    """A key has the value that it was given, or was evicted. These keys are what fills the cache."""

    def check(store: Callable[[str, str], object]) -> None:
        key = f"visited/{uuid.uuid4().hex}"
        store(key, key * 200)
        assert client.cache.get(key) in {(key * 200).encode(), None}

    async def store_one(key: str, value: str) -> None:
        async with AsyncClient(NODES) as own:
            await own.cache.set(key, value)

    def blocking() -> None:
        check(client.cache.set)

    def with_asyncio() -> None:
        check(lambda key, value: asyncio.run(store_one(key, value)))

    def by_dsctl() -> None:
        check(lambda key, value: dsctl("cache", "set", key, value))

    take_turns(blocking, with_asyncio, by_dsctl)


{"lock": locks, "queue": jobs, "cache": values}[ROLE]()
print(dict(successes))
