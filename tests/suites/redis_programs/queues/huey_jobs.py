import jobs
from huey import RedisHuey

huey = RedisHuey("jobs", url=jobs.URL)


@huey.task()
def record(number: int) -> int:
    jobs.record(number)
    return number


def main() -> None:
    jobs.produce(lambda number: record.schedule((number,), delay=1) if number % 10 == 9 else record(number))
