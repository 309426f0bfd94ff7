"""Receipt handles whose visibility timeout is over, or that are of another queue."""

import time
from collections.abc import Callable
from typing import Any

import pytest
from actions import WAIT, Code, by_http, left, receive

#: It has the form of the ids that dsync makes.
CHOSEN = "0123456789abcdef" * 2


@pytest.fixture(params=["sqs", "sqs with id", "job", "job with id"])
def produce(request: pytest.FixtureRequest, sqs: Any, url: str, name: str, nodes: list[str]) -> Callable[[], object]:
    producers: dict[str, Callable[[], object]] = {
        "sqs": lambda: sqs.send_message(QueueUrl=url, MessageBody="x"),
        "sqs with id": lambda: sqs.send_message(QueueUrl=url, MessageBody="x", MessageDeduplicationId=CHOSEN),
        "job": lambda: by_http(nodes[0], f"push/{name}", b"x"),
        "job with id": lambda: by_http(nodes[0], f"push/{name}?id={CHOSEN}", b"x"),
    }
    return producers[request.param]


def handle(sqs: Any, url: str, timeout: int) -> dict[str, str]:
    (message,) = receive(sqs, url, VisibilityTimeout=timeout)
    return {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}


def wait_until_visible(sqs: Any, url: str) -> None:
    name, deadline = "ApproximateNumberOfMessages", time.monotonic() + WAIT
    while sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name] == "0":
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_a_late_delete_removes_its_message(sqs: Any, url: str, produce: Callable[[], object]) -> None:
    produce()
    late = handle(sqs, url, 1)
    wait_until_visible(sqs, url)
    sqs.delete_message(**late)
    assert left(sqs, url) == 0


def test_a_late_delete_lets_the_next_consumer_finish(sqs: Any, url: str, produce: Callable[[], object]) -> None:
    produce()
    late, current = handle(sqs, url, 0), handle(sqs, url, 600)
    sqs.delete_message(**late)
    assert left(sqs, url) == 1
    sqs.change_message_visibility(**current, VisibilityTimeout=60)
    sqs.change_message_visibility(**current, VisibilityTimeout=0)
    assert left(sqs, url) == 0


def test_a_late_handle_leaves_a_later_message_with_its_id(sqs: Any, url: str, produce: Callable[[], object]) -> None:
    produce()
    late = handle(sqs, url, 0)
    sqs.purge_queue(QueueUrl=url)
    produce()
    sqs.change_message_visibility(**late, VisibilityTimeout=600)
    for _ in range(3):
        sqs.delete_message(**late)
        handle(sqs, url, 0)


def test_a_late_delete_leaves_the_job_that_follows(sqs: Any, url: str, name: str, nodes: list[str]) -> None:
    by_http(nodes[0], f"push/{name}?id=a", b"first")
    late = handle(sqs, url, 0)
    by_http(nodes[0], f"push/{name}?id=a&if_exists=again", b"second")
    sqs.delete_message(**late)
    sqs.delete_message(**handle(sqs, url, 600))
    assert [message["Body"] for message in receive(sqs, url)] == ["second"]


def test_a_look_uses_up_attempts_only_under_a_redrive_policy(sqs: Any, url: str, produce: Callable[[], object]) -> None:
    def looks() -> int:
        produce()
        return sum(len(receive(sqs, url, wait=0, VisibilityTimeout=0)) for _ in range(8))

    assert looks() == 8
    sqs.purge_queue(QueueUrl=url)
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": '{"maxReceiveCount": 2}'})
    assert looks() == 2


def test_a_late_handle_hides_and_shows_its_message(sqs: Any, url: str, produce: Callable[[], object]) -> None:
    produce()
    late = handle(sqs, url, 0)
    sqs.change_message_visibility(**late, VisibilityTimeout=600)
    assert receive(sqs, url, wait=0) == []
    sqs.change_message_visibility(**late, VisibilityTimeout=0)
    late = handle(sqs, url, 0)
    sqs.change_message_visibility(**late, VisibilityTimeout=600)
    sqs.delete_message(**late)
    assert left(sqs, url) == 0


def test_a_late_handle_keeps_the_order_of_a_limited_group(sqs: Any, url: str, name: str, nodes: list[str]) -> None:
    by_http(nodes[0], f"limit/{name}?max_per_group=1")
    for body in ("first", "second"):
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g")
    sqs.change_message_visibility(**handle(sqs, url, 0), VisibilityTimeout=600)
    assert [message["Body"] for message in receive(sqs, url)] == ["first"]


def test_only_the_handle_that_has_deleted_a_message_gets_an_error(sqs: Any, url: str, code: Code) -> None:
    sqs.send_message(QueueUrl=url, MessageBody="x")
    late, current = handle(sqs, url, 0), handle(sqs, url, 600)
    sqs.change_message_visibility(**late, VisibilityTimeout=0)
    assert receive(sqs, url, wait=0) == []
    sqs.delete_message(**current)
    for timeout in (0, 60):
        sqs.change_message_visibility(**late, VisibilityTimeout=timeout)
        assert code(sqs.change_message_visibility, **current, VisibilityTimeout=timeout) == "InvalidParameterValue"


def test_a_handle_does_nothing_at_another_queue(sqs: Any, url: str, name: str, code: Code) -> None:
    sqs.send_message(QueueUrl=url, MessageBody="x")
    elsewhere = {**handle(sqs, url, 600), "QueueUrl": f"{url}-other"}
    entries = [{"Id": "a", "ReceiptHandle": elsewhere["ReceiptHandle"], "VisibilityTimeout": 1}]
    codes = {
        code(sqs.delete_message, **elsewhere),
        code(sqs.change_message_visibility, **elsewhere, VisibilityTimeout=1),
        code(sqs.change_message_visibility_batch, QueueUrl=elsewhere["QueueUrl"], Entries=entries),
    }
    assert codes == {"NonExistentQueue"}
    sqs.create_queue(QueueName=f"{name}-other")
    sqs.delete_message(**elsewhere)
    assert left(sqs, url) == 1
