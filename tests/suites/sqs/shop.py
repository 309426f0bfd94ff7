"""A Celery application with the settings of docs/clients/sqs.md. As a program, it sends the tasks FIRST to LAST - 1."""

import os
import sys
import time
from pathlib import Path

from celery import Celery

app = Celery("shop", broker=f"sqs://any:any@{os.environ['SQS_ADDRESS']}")
app.conf.broker_transport_options = {"is_secure": False, "region": "us-east-1", "visibility_timeout": 5}
app.conf.task_acks_late = True


@app.task(name="work")
def work(number: int) -> None:
    time.sleep(0.05)
    (Path(os.environ["DONE"]) / str(number)).touch()


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[2])):
        work.apply_async((each,), countdown=1 if each % 10 == 0 else None)
