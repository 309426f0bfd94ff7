import asyncio

import jobs
from arq import create_pool
from arq.connections import RedisSettings


async def record(_context: object, number: int) -> None:
    jobs.record(number)


class WorkerSettings:
    functions = (record,)
    redis_settings = RedisSettings.from_dsn(jobs.URL)


if __name__ == "__main__":
    with asyncio.Runner() as runner:
        pool = runner.run(create_pool(WorkerSettings.redis_settings))
        jobs.produce(lambda number: runner.run(pool.enqueue_job("record", number, _defer_by=1 if number % 10 == 9 else None)))
