"""What the Python job queues share. test_queues.py describes the input and the output."""

import os
import sys
import time
import traceback
from collections.abc import Callable

URL = os.environ["REDIS_URL"]


def record(line: object) -> None:
    # Slow enough for jobs to be waiting when the leader is killed.
    time.sleep(0.01)
    with open(os.environ["DONE"], "a") as file:
        file.write(f"{line}\n")


def produce(push: Callable[[int], object]) -> None:
    for line in sys.stdin:
        try:
            push(int(line))
        except Exception:
            traceback.print_exc()
            print("failed", flush=True)
        else:
            print("ok", flush=True)
