"""Runs one feature through a Python client, and prints operations per second. Usage: loop.py FEATURE SECONDS CLIENT

Each client has its own interpreter, so its library is imported only when it is used. clients.py sets the variables.
"""

import os
import sys
import time
from collections.abc import Callable
from typing import Any

from .timing import expect, repeat

NODES, TOKEN, CA = os.environ["DSCTL_ENDPOINTS"], os.environ["DSCTL_TOKEN"], os.environ["BENCH_CA_FILE"]
KEY, QUEUE, VALUE = os.environ["BENCH_KEY"], os.environ["BENCH_QUEUE"], os.environ["BENCH_VALUE"].encode()
#: The share of a turn in which the jobs are pushed. Working them off takes about the rest.
PUSH_SHARE = 0.35
#: "drain" passes the payload of each job to its argument. The others take no argument.
Operations = dict[str, Callable[..., object]]


def hold(lock: Any) -> None:
    with lock:
        pass


def dsync() -> Operations:
    from dsync_client import Client

    client = Client.from_env(ca=CA)
    queue, cache = client.queue(QUEUE), client.cache
    return {
        "lock": lambda: hold(client.lock(KEY)),
        "push": lambda: queue.push(VALUE),
        "drain": lambda handle: queue.work(lambda job: handle(job.payload), drain=True),
        "get": lambda: expect(cache.get(KEY), VALUE),
        "set": lambda: cache.set(KEY, VALUE),
    }


def redis_py() -> Operations:
    from redis import Redis

    host, port = NODES.split(":")
    client = Redis(host, int(port), password=TOKEN, ssl=True, ssl_ca_certs=CA)

    def drain(handle: Callable[[bytes], None]) -> None:
        while payload := client.lmove(QUEUE, "running", "RIGHT", "LEFT"):
            handle(payload)
            expect(client.lrem("running", 1, payload), 1)

    return {
        "lock": lambda: hold(client.lock(KEY, timeout=30)),
        "push": lambda: client.lpush(QUEUE, VALUE),
        "drain": drain,
        "get": lambda: expect(client.get(KEY), VALUE),
        "set": lambda: expect(client.set(KEY, VALUE), True),
    }


def boto3() -> Operations:
    from boto3 import client

    endpoint = f"https://{NODES.split(',')[0]}"
    sqs = client("sqs", "us-east-1", endpoint_url=endpoint, verify=CA, aws_access_key_id=TOKEN, aws_secret_access_key="any")
    url, body = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"], VALUE.decode()

    def drain(handle: Callable[[bytes], None]) -> None:
        while messages := sqs.receive_message(QueueUrl=url).get("Messages"):
            handle(messages[0]["Body"].encode())
            sqs.delete_message(QueueUrl=url, ReceiptHandle=messages[0]["ReceiptHandle"])

    return {"push": lambda: sqs.send_message(QueueUrl=url, MessageBody=body), "drain": drain}


def whole_jobs(operations: Operations, seconds: float) -> float:
    pushed: list[object] = []
    handled: list[tuple[bytes, float]] = []
    start = time.monotonic()
    repeat(seconds * PUSH_SHARE, lambda: pushed.append(operations["push"]()))
    operations["drain"](lambda payload: handled.append((payload, time.monotonic())))
    expect(sum(payload == VALUE for payload, _ in handled), len(pushed))
    # A drain may end with a wait for more jobs, which is not timed.
    return len(pushed) / (handled[-1][1] - start)


def main() -> None:
    feature, seconds = sys.argv[1], float(sys.argv[2])
    operations = {"dsync": dsync, "redis-py": redis_py, "boto3": boto3}[sys.argv[3]]()
    # The first call connects.
    if feature == "job":
        whole_jobs(operations, 0)
        print(whole_jobs(operations, seconds))
    else:
        operations[feature]()
        print(repeat(seconds, operations[feature]))


if __name__ == "__main__":
    main()
