"""A real worker of Celery, where dsync differs from SQS or an error would end it."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from manual import celery_app, create_queue


class Shop:
    """A producer and a worker of workshop.py, for one queue."""

    def __init__(self, node: str, queue: str, steps: Path) -> None:
        self.node, self.queue, self.steps = node, queue, steps
        self.app = celery_app(node)
        self.worker: subprocess.Popen[bytes] | None = None
        (steps / "notes").touch()

    def configure(self, options: dict[str, object]) -> None:
        self.app.conf.broker_transport_options.update(options)

    def start_worker(self, as_printed: bool = False) -> None:
        options = json.dumps({} if as_printed else {**self.app.conf.broker_transport_options, "wait_time_seconds": 1})
        variables = {**os.environ, "NODE": self.node, "OPTIONS": options, "STEPS": str(self.steps), "C_FORCE_ROOT": "1"}
        command = [sys.executable, "-m", "celery", "-A", "workshop", "worker", "--queues", self.queue, "--concurrency", "1"]
        if not as_printed:
            # So that the worker does not poll while its one task runs.
            command += ["--prefetch-multiplier", "1"]
        self.worker = subprocess.Popen(command, cwd=Path(__file__).parent, env=variables)

    def close(self) -> None:
        self.app.close()
        if self.worker:
            # Its child ends with it.
            self.worker.kill()
            self.worker.wait()

    def send(self, task: str, *arguments: str, **options: object) -> None:
        self.app.send_task(task, arguments, **{"queue": self.queue, **options})

    def notes(self) -> list[str]:
        return (self.steps / "notes").read_text().splitlines()

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 60
        while not condition():
            assert self.worker and self.worker.poll() is None, "the worker has ended"
            assert time.monotonic() < deadline, self.notes()
            time.sleep(0.02)

    def wait_for(self, note: str) -> None:
        self.wait_until(lambda: note in self.notes())

    def begin(self, label: str, ending: str) -> None:
        self.send("slow", label, ending)
        self.wait_for(f"{label} begun")

    def end(self, label: str) -> None:
        (self.steps / f"{label}.go").touch()

    def still_works(self, label: str) -> None:
        """The worker takes this task only when it has settled the one before."""
        self.send("note", label)
        self.wait_for(label)

    def by_http(self, verb: str, query: str = "", body: bytes | None = None) -> Any:
        with urllib.request.urlopen(f"{self.node}/v1/queue/{verb}/{self.queue}?{query}", body) as response:
            return json.load(response)


@pytest.fixture
def shop(nodes: list[str], name: str, tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(nodes[0], name, tmp_path)
    yield shop
    shop.close()


def count(sqs: Any, url: str, ending: str = "") -> int:
    name = f"ApproximateNumberOfMessages{ending}"
    return int(sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name])


@pytest.mark.parametrize("ending", ["killed", "rejected", "failed"])
def test_a_task_that_fails_after_its_visibility_timeout_does_not_end_the_worker(shop: Shop, sqs: Any, ending: str) -> None:
    url = sqs.create_queue(QueueName=shop.queue, Attributes={"VisibilityTimeout": "1"})["QueueUrl"]
    backoff = {"backoff_policy": {1: 1}, "backoff_tasks": ["slow"]} if ending == "failed" else {}
    shop.configure({"predefined_queues": {shop.queue: {"url": url, **backoff}}})
    shop.start_worker()

    shop.begin("waiting", ending)
    shop.wait_until(lambda: count(sqs, url) == 1)
    shop.end("waiting")
    shop.wait_for("waiting again")

    for label in ("taken", "deleted"):
        shop.begin(label, ending)
        (other,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20, VisibilityTimeout=600)["Messages"]
        if label == "deleted":
            sqs.delete_message(QueueUrl=url, ReceiptHandle=other["ReceiptHandle"])
        shop.end(label)
        shop.still_works(f"after {label}")
    assert {note for note in shop.notes() if note.endswith("again")} == {"waiting again"}


def test_a_task_that_keeps_failing_becomes_a_dead_letter_of_its_own_queue(shop: Shop, sqs: Any, url: str) -> None:
    target = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    shop.queue += "-source"
    policy = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": 2})
    shop.configure({"visibility_timeout": 1, "sqs-creation-attributes": {"RedrivePolicy": policy}})
    shop.send("fail")
    shop.start_worker()
    shop.wait_until(lambda: shop.by_http("stats")["dead"] == 1)
    shop.still_works("after")
    assert count(sqs, url) == 0


def test_a_worker_takes_groups_in_order_and_outlasts_its_queue(shop: Shop, sqs: Any) -> None:
    shop.configure({"queue_tags": {"team": "shop"}, "fetch_message_attributes": ["All"]})
    for label in ("a1", "a2", "b1"):
        shop.send("note", label, MessageGroupId=label[0])
    shop.start_worker()
    shop.begin("slow", "done")
    assert shop.notes() == ["a1", "a2", "b1", "slow begun"]
    sqs.delete_queue(QueueUrl=shop.queue)
    shop.end("slow")
    shop.still_works("after")


def test_a_retry_in_a_full_queue_is_kept_by_a_redrive_policy(shop: Shop) -> None:
    shop.configure({"visibility_timeout": 1, "sqs-creation-attributes": {"RedrivePolicy": '{"maxReceiveCount": 1000}'}})
    shop.start_worker()
    shop.begin("slow", "retried")
    shop.by_http("limit", "max_jobs=1", b"")
    shop.end("slow")
    shop.wait_for("slow again")
    assert shop.by_http("stats")["totals"]["refused"] == 1


def test_a_refused_retry_is_kept_by_the_queue_of_the_manual(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    shop.by_http("defaults", "lease=2s", b"")
    shop.start_worker()
    shop.begin("slow", "retried")
    shop.by_http("limit", "max_jobs=1", b"")
    shop.end("slow")
    shop.wait_for("slow again")
    assert shop.by_http("stats")["totals"]["refused"] == 1


def test_the_recipe_survives_a_killed_process_and_hours_of_failures(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    shop.start_worker(as_printed=True)
    shop.begin("crash", "killed")
    shop.end("crash")
    shop.wait_for("crash again")

    shop.begin("outage", "failed")
    shop.end("outage")
    shop.still_works("after")
    shop.wait_until(lambda: shop.by_http("stats")["totals"]["acked"] >= 2)
    (job,) = shop.by_http("peek", "state=leased")["items"]
    assert job["max_attempts"] * shop.by_http("show")["defaults"]["lease_ms"] >= 10 * 3_600_000
    # Instead of waiting for the lease to end.
    shop.by_http("job-force-release", f"id={job['id']}&reason=test", b"")
    shop.wait_for("outage again")


def test_a_producer_is_told_what_is_refused(shop: Shop) -> None:
    with pytest.raises(Exception, match="no FIFO queues"):
        shop.send("note", "x", queue="orders.fifo")
    # Celery encodes it in base64 twice.
    shop.send("note", "x" * 280 * 1024)
    with pytest.raises(Exception, match="shorter than 524288 bytes"):
        shop.send("note", "x" * 290 * 1024)
    shop.by_http("limit", "max_jobs=1", b"")
    with pytest.raises(Exception, match="OverLimit"):
        shop.send("note", "x")
