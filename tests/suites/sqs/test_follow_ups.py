"""A Celery task whose follow-up is refused is kept. Each request goes to another node, as behind a proxy."""

import base64
import itertools
import json
import urllib.request
import uuid
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError


def celery_message(task: str, parent: str | None = None, retries: int = 0, argument: str = "") -> str:
    headers = {"id": task, "parent_id": parent, "retries": retries}
    return base64.b64encode(json.dumps({"body": argument, "headers": headers}).encode()).decode()


class Worker:
    """Makes the requests of a worker that runs one task of the queue `source`. The queue `target` is full."""

    def __init__(self, nodes: list[str], name: str) -> None:
        keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
        self.clients = itertools.cycle([boto3.client("sqs", "us-east-1", endpoint_url=node, **keys) for node in nodes])
        self.node, self.source, self.target = nodes[0], name, f"{name}-next"
        self.task = str(uuid.uuid4())
        self.by_http(f"limit/{self.target}?max_jobs=1", b"")
        self.send(self.target, "filler")
        self.send(self.source, celery_message(self.task))
        self.receive()

    def by_http(self, path: str, body: bytes | None = None) -> Any:
        with urllib.request.urlopen(f"{self.node}/v1/queue/{path}", body) as response:
            return json.load(response)

    def send(self, queue: str, body: str) -> None:
        next(self.clients).send_message(QueueUrl=queue, MessageBody=body)

    def receive(self) -> None:
        (message,) = next(self.clients).receive_message(QueueUrl=self.source, WaitTimeSeconds=20)["Messages"]
        self.handle = message["ReceiptHandle"]

    def fail_to_send(self) -> None:
        with pytest.raises(ClientError, match="OverLimit"):
            self.send(self.target, celery_message("next", self.task))

    def delete(self) -> list[Any]:
        """Deletes the task's message, and returns the dead letters."""
        next(self.clients).delete_message(QueueUrl=self.source, ReceiptHandle=self.handle)
        return list(self.by_http(f"peek/{self.source}?state=dead")["items"])


@pytest.fixture
def worker(nodes: list[str], name: str) -> Worker:
    return Worker(nodes, name)


def test_a_task_whose_next_queue_is_full_becomes_a_dead_letter(worker: Worker) -> None:
    worker.fail_to_send()
    # An error callback does not continue the chain.
    worker.send(f"{worker.source}-errors", celery_message("callback", worker.task))
    (letter,) = worker.delete()
    assert f"a task that it sent to {worker.target} was refused: the queue is full" in json.dumps(letter)
    assert len(worker.delete()) == 1


def test_a_task_whose_result_is_too_large_to_pass_on_becomes_a_dead_letter(worker: Worker) -> None:
    with pytest.raises(ClientError, match="must be shorter"):
        worker.send(worker.source, celery_message("next", worker.task, argument="x" * 500_000))
    assert len(worker.delete()) == 1


def test_a_task_is_done_if_its_follow_up_is_accepted_later(worker: Worker) -> None:
    worker.fail_to_send()
    worker.by_http(f"limit/{worker.target}?max_jobs=2", b"")
    worker.send(worker.target, celery_message("next", worker.task))
    assert worker.delete() == []


def test_a_task_is_done_if_it_has_sent_its_retry_instead(worker: Worker) -> None:
    worker.fail_to_send()
    worker.send(worker.source, celery_message(worker.task, retries=1))
    assert worker.delete() == []


def test_a_refusal_does_not_count_against_the_next_delivery(worker: Worker) -> None:
    worker.fail_to_send()
    next(worker.clients).change_message_visibility(QueueUrl=worker.source, ReceiptHandle=worker.handle, VisibilityTimeout=0)
    worker.receive()
    assert worker.delete() == []
