import asyncio

import jobs
from saq import Queue


async def record(_context: object, *, number: int) -> None:
    jobs.record(number)


queue = Queue.from_url(jobs.URL)
settings = {"queue": queue, "functions": [record], "concurrency": 4}

if __name__ == "__main__":
    with asyncio.Runner() as runner:
        jobs.produce(lambda number: runner.run(queue.enqueue("record", number=number, timeout=60)))
