"""Fills a queue with empty tasks, and measures how fast two worker processes empty it. Only those of Django and of
`celery-results` keep a result.

Usage: python_workers.py KIND ADDRESS TASKS, in this folder. Prints a line with the rate, as the other generators do.
"""

import logging
import os
import signal
import subprocess
import sys
import tempfile
import time
from typing import Any

BODY = "x" * 100
# As for the others: no line for each task.
logging.getLogger("dsync_client").addHandler(logging.StreamHandler())


def work(_: Any) -> None:
    with open(os.environ["BENCH_COUNT"], "ab") as count:
        count.write(b".")


def fill(kind: str, address: str, tasks: int) -> list[str]:
    """Gives the arguments of `python -m` that start the workers."""
    if kind.startswith("celery"):
        os.environ["BENCH_RESULTS"] = "1" if kind.endswith("results") else ""
        os.environ["BENCH_BROKER"] = f"redis://{address}"
        from celery_app import celery_work

        for _ in range(tasks):
            celery_work.delay(BODY)
        return ["celery", "-A", "celery_app", "worker", "-c", "2", "--without-mingle", "--without-gossip", "-l", "warning"]
    if kind.startswith("rq"):
        import redis
        import rq

        queue = rq.Queue(connection=redis.Redis.from_url(f"redis://{address}"))
        queue.enqueue_many([queue.prepare_data("python_workers.work", (BODY,), result_ttl=0) for _ in range(tasks)])
        # Its default worker forks for each task, and is far slower than this one.
        return ["rq.cli", "worker-pool", "-n", "2", "-u", f"redis://{address}", "-w", "rq.worker.SimpleWorker", "--quiet"]
    name = f"python-{os.getpid()}"
    # Celery's default is to take four tasks ahead for each process.
    prefetch = "4" if kind.endswith("prefetch") else "0"
    if "django" in kind:
        os.environ.update(DJANGO_SETTINGS_MODULE="django_app.settings", BENCH_NODES=address)
        import django

        django.setup()
        from django_app.tasks import django_work

        for _ in range(tasks):
            django_work.using(queue_name=name).enqueue(BODY)
        return ["django", "dsync_worker", "-q", name, "--processes", "2", "--prefetch", prefetch]
    from dsync_client import Client

    Client(address).queue(name).push_many([BODY] * tasks)
    return ["dsync_client", "work", "python_workers:work", "-e", address, "-q", name, "--processes", "2", "--prefetch", prefetch]


def main(kind: str, address: str, tasks: int) -> None:
    with tempfile.NamedTemporaryFile() as count:
        os.environ.update(BENCH_COUNT=count.name, C_FORCE_ROOT="1", PYTHONWARNINGS="ignore")
        command = [sys.executable, "-B", "-m", *fill(kind, address, tasks)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True) as workers:

            def reach(wanted: int) -> tuple[int, float]:
                until = time.monotonic() + 120
                while (done := os.stat(count.name).st_size) < wanted:
                    if workers.poll() is not None or time.monotonic() > until:
                        sys.exit(f"the workers did not do their tasks: {command}")
                    time.sleep(0.005)
                return done, time.monotonic()

            try:
                # The start of the processes does not count.
                (first, begun), (last, ended) = reach(tasks // 5), reach(tasks)
            finally:
                os.killpg(workers.pid, signal.SIGKILL)
    print(f"{kind} ops/s={(last - first) / (ended - begun):.0f} p50=0ms")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
