import jobs
from celery import Celery

URL = f"{jobs.URL}?ssl_cert_reqs=required"
app = Celery("celery_jobs", broker=URL, backend=URL)
app.conf.beat_schedule = {"tick": {"task": "add", "schedule": 1, "args": (0, 0)}}
app.conf.beat_max_loop_interval = 5
app.conf.redbeat_redis_url = URL


@app.task(name="add")
def add(left: int, right: int) -> int:
    jobs.record(left + right)
    return left + right


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


if __name__ == "__main__":
    jobs.produce(lambda number: add.apply_async((number, 0), countdown=1 if number % 10 == 9 else None))
