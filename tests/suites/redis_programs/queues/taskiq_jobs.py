import asyncio

import jobs
from taskiq_redis import ListQueueBroker, RedisAsyncResultBackend

# redis-py's default timeout would end the worker's endless BRPOP.
broker = ListQueueBroker(jobs.URL, socket_timeout=None).with_result_backend(RedisAsyncResultBackend(jobs.URL))


@broker.task(task_name="record")
async def record(number: int) -> int:
    jobs.record(number)
    return number


if __name__ == "__main__":
    with asyncio.Runner() as runner:
        runner.run(broker.startup())
        jobs.produce(lambda number: runner.run(record.kiq(number)))
