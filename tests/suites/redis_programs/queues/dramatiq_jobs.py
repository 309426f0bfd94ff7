import dramatiq
import jobs
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=jobs.URL))


@dramatiq.actor
def record(number: int) -> None:
    jobs.record(number)


if __name__ == "__main__":
    jobs.produce(lambda number: record.send_with_options(args=(number,), delay=1_000 if number % 10 == 9 else None))
