import asyncio

import jobs
from saq import Queue


async def record(_context: object, *, number: int) -> None:
    jobs.record(number)


async def wait_for_first_sweep() -> None:
    """A starting worker sweeps the active jobs, and repeats one that it has just popped, on Redis too."""
    while not await queue.redis.exists(queue.namespace("sweep")):
        await asyncio.sleep(0.05)


queue = Queue.from_url(jobs.URL)
settings = {"queue": queue, "functions": [record], "concurrency": 4}

if __name__ == "__main__":
    with asyncio.Runner() as runner:
        runner.run(wait_for_first_sweep())
        jobs.produce(lambda number: runner.run(queue.enqueue("record", number=number, timeout=60)))
