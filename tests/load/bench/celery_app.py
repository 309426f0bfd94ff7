"""The task of python_workers.py, for Celery."""

import os

from celery import Celery
from python_workers import work

_broker = os.environ["BENCH_BROKER"]
app = Celery("bench", broker=_broker, backend=_broker if os.environ["BENCH_RESULTS"] else None)
# As the others do it: a task is acknowledged after it has run.
app.conf.update(task_acks_late=True, task_ignore_result=not os.environ["BENCH_RESULTS"])
celery_work = app.task(name="work")(work)
