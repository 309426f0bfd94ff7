"""A Celery application with the settings of docs/clients/sqs.md. As a program, it sends the tasks FIRST to LAST - 1."""

import os
import sys
import time
from pathlib import Path

from manual import celery_app

app = celery_app(f"http://{os.environ['SQS_ADDRESS']}")
# The test cannot wait for the manual's lease to end after it has killed a whole worker.
app.conf.broker_transport_options["visibility_timeout"] = 5


@app.task(name="work")
def work(number: int) -> None:
    time.sleep(0.05)
    (Path(os.environ["DONE"]) / str(number)).touch()


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[2])):
        work.apply_async((each,), countdown=1 if each % 10 == 0 else None)
