"""Job queues lose no job when the leader is killed. Their workers and producers use the two other nodes.

A producer pushes one job for each line of its input, and answers `ok` or `failed`. A job appends its line to the file DONE.
"""

import json
import os
import sys
import time
import urllib.request
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from itertools import count, islice
from pathlib import Path
from subprocess import Popen

import pytest
from nodes import HERE, Site, free_port, wait_until

Command = list[str | Path]

QUEUES = HERE / "queues"
ARQ_PYTHON = Path(os.environ["ARQ_PYTHON"])
CELERY: Command = [sys.executable, "-m", "celery", "-A", "celery_jobs"]
CELERY_WORKER: Command = [*CELERY, "worker", "--concurrency", "2", "--task-events"]
JOBS = 300
#: The number of kills, and of freezes.
FAULTS = 20


def python(*words: str) -> Command:
    return [sys.executable, "-m", *words]


#: The commands of the worker and of the producer.
PROGRAMS: dict[str, tuple[Command, Command]] = {
    "sidekiq": (["sidekiq", "-r", QUEUES / "sidekiq_jobs.rb"], ["ruby", QUEUES / "sidekiq_jobs.rb"]),
    "celery": (CELERY_WORKER, python("celery_jobs")),
    "dramatiq": (python("dramatiq", "dramatiq_jobs", "--processes", "2"), python("dramatiq_jobs")),
    "laravel": (["php", QUEUES / "laravel_jobs.php", "work"], ["php", QUEUES / "laravel_jobs.php", "push"]),
    "arq": ([ARQ_PYTHON, "-m", "arq", "arq_jobs.WorkerSettings"], [ARQ_PYTHON, "-m", "arq_jobs"]),
    "saq": ([ARQ_PYTHON, "-m", "saq", "saq_jobs.settings"], [ARQ_PYTHON, "-m", "saq_jobs"]),
    "huey": (
        python("huey.bin.huey_consumer", "huey_jobs.huey", "--workers", "2", "--quiet"),
        # huey names a task after its module, which therefore must not be __main__.
        [sys.executable, "-c", "import huey_jobs; huey_jobs.main()"],
    ),
    "taskiq": (python("taskiq", "worker", "taskiq_jobs:broker", "--workers", "1"), python("taskiq_jobs")),
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_no_job_is_lost_with_the_leader(site: Site, name: str) -> None:
    worker, producer = PROGRAMS[name]
    site.start(*worker, node=site.followers[0])
    pushing = site.start(*producer, node=site.followers[1], is_piped=True)
    assert pushing.stdin and pushing.stdout
    numbers = [str(number) for number in range(JOBS)]

    print(numbers[0], file=pushing.stdin, flush=True)
    wait_until(site.done, lambda: "the worker has not run the first job")
    print(*numbers[1:], sep="\n", file=pushing.stdin, flush=True)
    wait_until(lambda: len(site.done()) >= JOBS // 10, site.done)
    site.cluster.kill(site.leader)
    before_the_kill = len(site.done())

    accepted = {number for number in numbers if pushing.stdout.readline() == "ok\n"}
    wait_until(lambda: accepted <= set(site.done()), lambda: f"lost: {accepted - set(site.done())}")
    done = site.done()
    print(f"{name}: {len(accepted)} accepted, {len(done)} run, {before_the_kill} of them before the kill")
    assert before_the_kill < JOBS, "the kill came too late to test anything"
    assert len(accepted) >= JOBS - 5, "only pushes during the election may fail"
    assert len(done) == len(set(done)), "a job has run twice"


@pytest.mark.parametrize("name", ["sidekiq", "celery"])
def test_no_job_is_lost_with_the_node_of_its_worker(site: Site, name: str) -> None:
    worker, producer = PROGRAMS[name]
    workers: dict[int, Popen[str]] = {}

    def supervise() -> None:
        # Celery's worker sometimes exits when it loses its connection.
        for node in range(3):
            if node not in workers or workers[node].poll() is not None:
                options = ["--hostname", f"worker{node}@here"] if name == "celery" else []
                workers[node] = site.start(*worker, *options, node=node)

    pushing = site.start(*producer, node=site.leader, is_piped=True)
    assert pushing.stdin and pushing.stdout
    # The producers schedule each number that ends in 9, and Sidekiq's scheduler does not use a blocking pop.
    numbers = (str(10 * number) for number in count())
    accepted: set[str] = set()

    def has_run(jobs: int) -> Callable[[], bool]:
        return lambda: len(site.done()) >= jobs

    for fault in range(2 * FAULTS):
        supervise()
        before = len(site.done())
        for number in islice(numbers, 150):
            print(number, file=pushing.stdin, flush=True)
            if pushing.stdout.readline() == "ok\n":
                accepted.add(number)
        wait_until(has_run(before + 1), site.done)
        # The producer's next jobs arrive during the fault.
        during = list(islice(numbers, 100))
        print(*during, sep="\n", file=pushing.stdin, flush=True)
        time.sleep(0.05)
        if fault % 2:
            site.cluster.freeze(fault % 3, 2.5)
        else:
            site.cluster.kill(fault % 3)
        site.cluster.restart()
        accepted |= {number for number in during if pushing.stdout.readline() == "ok\n"}

    def missing() -> set[str]:
        # Celery delivers a job that a worker has recorded in `unacked` again after an hour.
        with site.cluster.connect(0) as client:
            stored = [json.loads(it) for it in client.lrange("celery", 0, -1)]
            stored += [json.loads(it)[0] for it in client.hvals("unacked")]
        return accepted - {str(json.loads(b64decode(it["body"]))[0][0]) for it in stored} - set(site.done())

    wait_until(lambda: not missing(), lambda: f"lost: {missing()}")
    done = site.done()
    print(f"{name}: {len(accepted)} accepted, {len(set(done))} run, {len(done) - len(set(done))} of them twice")
    assert len(accepted) >= 300 * FAULTS


def test_celery_finishes_chains_and_chords_without_the_leader(site: Site) -> None:
    for node in site.followers:
        site.start(*CELERY_WORKER, "--hostname", f"worker{node}@here", node=node)
    caller = site.start(*python("celery_canvas"), node=site.followers[0])
    wait_until(lambda: len(site.done()) >= 20, site.done)
    site.cluster.kill(site.leader)
    before_the_kill = len(site.done())
    wait_until(lambda: caller.poll() is not None, site.done)
    assert caller.returncode == 0
    assert before_the_kill < len(site.done()) == 10 * 5 + 10 * 10


def test_flower_shows_the_tasks_of_a_worker_at_another_node(site: Site) -> None:
    port = free_port()
    site.environment["FLOWER_UNAUTHENTICATED_API"] = "true"
    site.start(*CELERY_WORKER, node=site.followers[0])
    site.start(*CELERY, "flower", "--address=127.0.0.1", f"--port={port}", node=site.followers[1])
    pushing = site.start(*python("celery_jobs"), node=site.leader, is_piped=True)

    def shows_a_task() -> bool:
        # Flower misses the events from before its subscription.
        print(0, file=pushing.stdin, flush=True)
        with suppress(OSError), urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://127.0.0.1:{port}/api/tasks?state=SUCCESS"
        ) as answer:
            return bool(json.load(answer))
        return False

    wait_until(shows_a_task, lambda: "Flower shows no task")


def test_redbeat_keeps_its_schedule_without_the_leader(site: Site) -> None:
    site.start(*CELERY_WORKER, node=site.followers[0])
    site.start(*CELERY, "beat", "--scheduler", "redbeat.RedBeatScheduler", node=site.followers[1])
    wait_until(site.done, lambda: "no scheduled task has run")
    site.cluster.kill(site.leader)
    before_the_kill = len(site.done())
    wait_until(lambda: len(site.done()) >= before_the_kill + 3, site.done)
