"""The actions on queues."""

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from actions import Code


def attributes(sqs: Any, url: str, *names: str) -> dict[str, str]:
    return dict(sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names).get("Attributes", {}))


def test_a_queue_is_there_from_its_creation_to_its_deletion(sqs: Any, name: str, nodes: list[str]) -> None:
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.get_queue_url(QueueName=name)
    url = sqs.create_queue(QueueName=name, tags={"team": "shop"})["QueueUrl"]
    assert url == f"{nodes[0]}/000000000000/{name}" == sqs.get_queue_url(QueueName=name)["QueueUrl"]
    assert sqs.list_queues(QueueNamePrefix=name)["QueueUrls"] == [url]
    sqs.tag_queue(QueueUrl=url, Tags={"a": "b"})
    sqs.send_message(QueueUrl=url, MessageBody="x")
    sqs.purge_queue(QueueUrl=url)
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    sqs.delete_queue(QueueUrl=url)
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
    for action in (sqs.delete_queue, sqs.purge_queue, sqs.get_queue_attributes):
        with pytest.raises(sqs.exceptions.QueueDoesNotExist):
            action(QueueUrl=url)


def test_every_node_has_the_attributes(connect: Callable[..., Any], sqs: Any, name: str, code: Code) -> None:
    given = {
        "VisibilityTimeout": "43200",
        "DelaySeconds": "900",
        "ReceiveMessageWaitTimeSeconds": "20",
        "MessageRetentionPeriod": "60",
        "MaximumMessageSize": "1024",
    }
    url = sqs.create_queue(QueueName=name, Attributes=given)["QueueUrl"]
    assert attributes(connect(1), url, *given, "RedrivePolicy") == given
    assert sqs.create_queue(QueueName=name, Attributes=given)["QueueUrl"] == url == sqs.create_queue(QueueName=name)["QueueUrl"]
    assert code(sqs.create_queue, QueueName=name, Attributes={"DelaySeconds": "1"}) == "QueueAlreadyExists"

    assert code(sqs.send_message, QueueUrl=url, MessageBody="x" * 1025) == "InvalidParameterValue"
    sqs.send_message(QueueUrl=url, MessageBody="late")
    for body in ("one", "two", "three"):
        sqs.send_message(QueueUrl=url, MessageBody=body, DelaySeconds=0)
    sqs.receive_message(QueueUrl=url)
    connect(2).set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "0"})
    assert attributes(sqs, url, "All") == {
        **given,
        "DelaySeconds": "0",
        "ApproximateNumberOfMessages": "2",
        "ApproximateNumberOfMessagesNotVisible": "1",
        "ApproximateNumberOfMessagesDelayed": "1",
        "QueueArn": f"arn:aws:sqs:us-east-1:000000000000:{name}",
    }


def test_of_two_who_create_a_queue_differently_one_is_refused(connect: Callable[..., Any], name: str) -> None:
    clients = [connect(node) for node in range(3)]

    def create(queue: str, node: int) -> bool:
        try:
            clients[node].create_queue(QueueName=queue, Attributes={"DelaySeconds": str(node)})
        except clients[node].exceptions.QueueNameExists:
            return False
        return True

    with ThreadPoolExecutor(3) as threads:
        for queue in (f"{name}-{n}" for n in range(20)):
            created = list(threads.map(create, [queue] * 3, range(3)))
            delay = int(attributes(clients[0], queue, "DelaySeconds")["DelaySeconds"])
            assert created == [node == delay for node in range(3)]


@pytest.mark.parametrize(("most", "deliveries"), [(None, 8), (2, 2), ("3", 3)])
def test_only_a_redrive_policy_limits_deliveries(sqs: Any, url: str, most: object, deliveries: int) -> None:
    policy = json.dumps({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:dead", "maxReceiveCount": most})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": policy if most else ""})
    assert ("RedrivePolicy" in attributes(sqs, url, "RedrivePolicy")) == bool(most)
    sqs.send_message(QueueUrl=url, MessageBody="x")
    counts = []
    for _ in range(8):
        for message in sqs.receive_message(QueueUrl=url, AttributeNames=["All"]).get("Messages", []):
            counts.append(int(message["Attributes"]["ApproximateReceiveCount"]))
            sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    assert counts == list(range(1, deliveries + 1))


def test_queues_are_listed_in_pages(sqs: Any, name: str) -> None:
    urls = [sqs.create_queue(QueueName=f"{name}/{n}")["QueueUrl"] for n in range(5)]
    pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=name, PaginationConfig={"PageSize": 2})
    assert [page["QueueUrls"] for page in pages] == [urls[:2], urls[2:4], urls[4:]]


@pytest.mark.parametrize(
    ("given", "wanted"),
    [
        ({"FifoQueue": "true"}, "InvalidAttributeName"),
        ({"KmsMasterKeyId": "key"}, "InvalidAttributeName"),
        ({"Policy": "{}"}, "InvalidAttributeName"),
        ({"Colour": "red"}, "InvalidAttributeName"),
        ({"VisibilityTimeout": "43201"}, "InvalidAttributeValue"),
        ({"DelaySeconds": "soon"}, "InvalidAttributeValue"),
        ({"RedrivePolicy": "5"}, "InvalidAttributeValue"),
        ({"RedrivePolicy": '{"maxReceiveCount": 0}'}, "InvalidAttributeValue"),
    ],
)
def test_what_would_not_hold_creates_no_queue(sqs: Any, name: str, code: Code, given: dict[str, str], wanted: str) -> None:
    assert code(sqs.create_queue, QueueName=name, Attributes=given) == wanted
    assert code(sqs.get_queue_url, QueueName=name) == "NonExistentQueue"


def test_what_dsync_lacks_is_refused(sqs: Any, url: str, code: Code) -> None:
    with pytest.raises(sqs.exceptions.UnsupportedOperation, match="no FIFO queues"):
        sqs.create_queue(QueueName="orders.fifo")
    assert code(sqs.send_message, QueueUrl=f"{url}.fifo", MessageBody="x") == "UnsupportedOperation"
    assert code(sqs.list_dead_letter_source_queues, QueueUrl=url) == "UnsupportedOperation"
    assert code(sqs.get_queue_attributes, QueueUrl=url, AttributeNames=["Colour"]) == "InvalidAttributeName"
