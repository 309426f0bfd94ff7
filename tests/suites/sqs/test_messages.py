"""The actions on messages."""

import base64
import hashlib
import json
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

import pytest
from actions import WAIT, Code, by_http, left, receive


def test_a_message_comes_back_as_it_was_sent(connect: Callable[..., Any], sqs: Any, url: str) -> None:
    body = "grüß <dich>\r\n😀"
    own = {
        "who": {"DataType": "String", "StringValue": "ann"},
        "size.x": {"DataType": "Number.int", "StringValue": "7"},
        "size.raw": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    }
    trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}}
    sent = sqs.send_message(
        QueueUrl=url, MessageBody=body, MessageAttributes=own, MessageSystemAttributes=trace, MessageGroupId="g"
    )
    assert uuid.UUID(sent["MessageId"]).version == 4
    (message,) = receive(connect(1), url, MessageAttributeNames=["All"], MessageSystemAttributeNames=["All"])
    assert (message["MessageId"], message["Body"], message["MessageAttributes"]) == (sent["MessageId"], body, own)
    assert message["MD5OfBody"] == sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()
    assert message["MD5OfMessageAttributes"] == sent["MD5OfMessageAttributes"]
    assert (
        message["Attributes"].items()
        >= {"MessageGroupId": "g", "AWSTraceHeader": "Root=1", "ApproximateReceiveCount": "1"}.items()
    )
    assert int(message["Attributes"]["SentTimestamp"]) == pytest.approx(time.time() * 1000, abs=600_000)

    for names, wanted in ((["size.*"], {"size.x", "size.raw"}), (["who", "other"], {"who"}), ([], set())):
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
        (message,) = receive(sqs, url, MessageAttributeNames=names, AttributeNames=[])
        assert (set(message.get("MessageAttributes", {})), "Attributes" in message) == (wanted, False)
    for _ in range(2):
        connect(2).delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert left(sqs, url) == 0


def test_the_checksum_of_attributes_is_the_documented_one(sqs: Any, url: str) -> None:
    own = {"b": {"DataType": "Binary", "BinaryValue": b"\xff"}, "a": {"DataType": "Number.x", "StringValue": "12"}}
    encoded = b"\0\0\0\1a\0\0\0\x08Number.x\1\0\0\0\x0212" + b"\0\0\0\1b\0\0\0\6Binary\2\0\0\0\1\xff"
    sent = sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes=own)
    assert sent["MD5OfMessageAttributes"] == hashlib.md5(encoded).hexdigest()


def test_messages_and_jobs_are_the_same(sqs: Any, url: str, name: str, nodes: list[str]) -> None:
    sqs.send_message(QueueUrl=url, MessageBody="hi", MessageAttributes={"who": {"DataType": "String", "StringValue": "ann"}})
    (job,) = by_http(nodes[0], f"pop/{name}")["items"]
    assert (job["payload"], job["headers"]) == ("hi", {"who": "ann", "dsync-sqs-sent": ANY})
    by_http(nodes[0], f"push/{name}?id=a:1", b"\xff\0")
    (message,) = receive(sqs, url, MessageAttributeNames=[".*"])
    assert base64.b64decode(message["Body"]) == b"\xff\0"
    assert message["MessageAttributes"]["dsync-encoding"]["StringValue"] == "base64"
    done = sqs.delete_message_batch(
        QueueUrl=url, Entries=[{"Id": message["MessageId"], "ReceiptHandle": message["ReceiptHandle"]}]
    )
    assert done["Successful"] == [{"Id": "a:1"}]


def test_a_poll_waits_as_long_as_its_queue_says(connect: Callable[..., Any], sqs: Any, name: str) -> None:
    url = sqs.create_queue(QueueName=name, Attributes={"ReceiveMessageWaitTimeSeconds": str(WAIT)})["QueueUrl"]
    later = threading.Timer(0.5, connect(1).send_message, kwargs={"QueueUrl": url, "MessageBody": "x"})
    later.start()
    assert len(sqs.receive_message(QueueUrl=url)["Messages"]) == 1
    later.join()


def test_the_time_of_the_send_is_the_same_in_each_delivery(connect: Callable[..., Any], sqs: Any, url: str) -> None:
    sqs.send_message(QueueUrl=url, MessageBody="x")
    clients = [connect(node) for node in range(3)] * 10
    looks = [receive(client, url, VisibilityTimeout=0, AttributeNames=["SentTimestamp"]) for client in clients]
    assert len({message["Attributes"]["SentTimestamp"] for (message,) in looks}) == 1


def test_the_trace_of_a_request_is_that_of_messages_without_one(sqs: Any, url: str) -> None:
    sqs.meta.events.register("before-sign.sqs.*", lambda request, **_: request.headers.add_header("X-Amzn-Trace-Id", "Root=1"))
    own = {"MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=2"}}}
    sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", "MessageBody": "x"}, {"Id": "b", "MessageBody": "x", **own}])
    messages = receive(sqs, url, MaxNumberOfMessages=2, AttributeNames=["AWSTraceHeader"])
    assert [message["Attributes"]["AWSTraceHeader"] for message in messages] == ["Root=1", "Root=2"]


def test_a_message_at_every_limit_is_taken(sqs: Any, url: str) -> None:
    own = {name: {"DataType": "Number", "StringValue": "-1.5e3"} for name in ["größe", "awsome.x", "ü" * 256, *"abcdefg"]}
    body = "\t\n\r \x7f\ud7ff\ue000\ufffd\U00010000"
    sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=own, MessageGroupId="!~" * 64)
    (message,) = receive(sqs, url, MessageAttributeNames=["All"])
    assert (message["Body"], message["MessageAttributes"]) == (body, own)


def test_attributes_count_towards_the_size(sqs: Any, url: str, code: Code) -> None:
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"MaximumMessageSize": "1024"})
    message = {"QueueUrl": url, "MessageAttributes": {"k": {"DataType": "Binary", "BinaryValue": b"123"}}}
    sqs.send_message(**message, MessageBody="x" * 1014)
    assert code(sqs.send_message, **message, MessageBody="x" * 1015) == "InvalidParameterValue"


def test_a_stored_message_comes_out_though_a_send_would_refuse_it(sqs: Any, url: str, name: str, nodes: list[str]) -> None:
    values = {key: "x" for key in ["aws.a", "b.", *"cdefghijk"]}
    headers = {**values, "dsync-sqs-types": json.dumps(dict.fromkeys(values, "Number"))}
    job = {"payload": "\0", "headers": headers, "group": "a b"}
    by_http(nodes[0], f"push-batch/{name}", json.dumps({"jobs": [job]}).encode())
    (message,) = receive(sqs, url, MessageAttributeNames=["All"], AttributeNames=["All"])
    assert (message["Body"], message["Attributes"]["MessageGroupId"]) == ("\0", "a b")
    assert message["MessageAttributes"] == dict.fromkeys(values, {"DataType": "Number", "StringValue": "x"})
    assert int(message["Attributes"]["SentTimestamp"]) > 0


def test_a_large_group_holds_up_others_unless_groups_are_limited(sqs: Any, url: str, name: str, nodes: list[str]) -> None:
    for wanted in ("aaa", "aab"):
        for group in "aaaab":
            sqs.send_message(QueueUrl=url, MessageBody=group, MessageGroupId=group)
        assert "".join(message["Body"] for message in receive(sqs, url, MaxNumberOfMessages=3)) == wanted
        sqs.delete_queue(QueueUrl=url)
        sqs.create_queue(QueueName=name)
        by_http(nodes[0], f"limit/{name}?max_per_group=2")


def test_create_queue_keeps_a_limit_that_equals_the_default(sqs: Any, name: str, nodes: list[str]) -> None:
    by_http(nodes[0], f"limit/{name}-ordered?max_per_group=1")
    url = sqs.create_queue(QueueName=f"{name}-ordered")["QueueUrl"]
    for body in "ab":
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g")
    assert [message["Body"] for message in receive(sqs, url, MaxNumberOfMessages=2)] == ["a"]
    sqs.delete_queue(QueueUrl=url)


def test_the_spellings_of_celery_and_php(connect: Callable[..., Any], url: str) -> None:
    def as_php(request: Any, **_: object) -> None:
        del request.headers["amz-sdk-invocation-id"]
        request.headers["aws-sdk-invocation-id"] = "one"

    sqs = connect()
    sqs.meta.events.register("before-send.sqs.SendMessage", as_php)
    for _ in range(2):
        sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes={"a": {"DataType": "String", "StringValue": "b"}})
    assert left(sqs, url) == 1
    (message,) = receive(sqs, url, MessageSystemAttributeNames=["ALL"], MessageAttributeNames=["ALL"])
    assert (message["Attributes"]["ApproximateReceiveCount"], list(message["MessageAttributes"])) == ("1", ["a"])


def test_a_retry_of_the_sdk_adds_no_second_message(connect: Callable[..., Any], url: str) -> None:
    sqs = connect()
    # As if the first answer were lost.
    sqs.meta.events.register_first("needs-retry.sqs.SendMessage", lambda attempts, **_: 0 if attempts == 1 else None)
    assert sqs.send_message(QueueUrl=url, MessageBody="x")["ResponseMetadata"]["RetryAttempts"] == 1
    assert left(sqs, url) == 1
    sqs.send_message(QueueUrl=url, MessageBody="x")
    assert left(sqs, url) == 2


def test_each_entry_of_a_batch_has_its_result(sqs: Any, url: str) -> None:
    # Together more than one push takes, and three times as long in JSON.
    entries: list[dict[str, object]] = [{"Id": f"m{n}", "MessageBody": str(n) + "ü" * 52_000} for n in range(10)]
    entries[3]["DelaySeconds"] = 901
    sent = sqs.send_message_batch(QueueUrl=url, Entries=entries)
    assert [(one["Id"], one["Code"], one["SenderFault"]) for one in sent["Failed"]] == [("m3", "InvalidParameterValue", True)]
    messages: list[Any] = []
    while len(messages) < 9:
        messages += receive(sqs, url, MaxNumberOfMessages=10, VisibilityTimeout=600)
    assert [one["MessageId"] for one in messages] == [one["MessageId"] for one in sent["Successful"]]
    handles = [{"Id": one["MessageId"], "ReceiptHandle": one["ReceiptHandle"]} for one in messages]
    handles.append({"Id": "bad", "ReceiptHandle": "nonsense"})
    timeouts = [{**one, "VisibilityTimeout": 60 * n} for n, one in enumerate(handles)]
    changed = sqs.change_message_visibility_batch(QueueUrl=url, Entries=timeouts)
    assert [one["MessageId"] for one in receive(sqs, url, MaxNumberOfMessages=10)] == [messages[0]["MessageId"]]
    deleted = sqs.delete_message_batch(QueueUrl=url, Entries=handles[1:])
    for result, count in ((changed, 9), (deleted, 8)):
        assert (len(result["Successful"]), [one["Code"] for one in result["Failed"]]) == (count, ["ReceiptHandleIsInvalid"])
    assert left(sqs, url) == 1


def test_the_limits_of_a_queue_hold(sqs: Any, url: str, name: str, nodes: list[str], code: Code) -> None:
    by_http(nodes[0], f"limit/{name}?max_per_group=1&max_jobs=3")
    for body in ("a1", "a2", "b1"):
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=body[0])
    assert code(sqs.send_message, QueueUrl=url, MessageBody="x") == "OverLimit"
    assert [one["Body"] for one in receive(sqs, url, MaxNumberOfMessages=10)] == ["a1", "b1"]


@pytest.mark.parametrize(
    ("action", "given", "wanted"),
    [
        ("send_message", {}, "MissingParameter"),
        ("send_message", {"MessageBody": ""}, "MissingParameter"),
        ("send_message", {"MessageBody": 5}, "InvalidParameterValue"),
        ("send_message", {"MessageBody": "x" * (512 * 1024 + 1)}, "InvalidParameterValue"),
        ("send_message", {"MessageBody": "x" * 4_000_000}, "InvalidParameterValue"),
        *(
            (
                "send_message",
                {"MessageBody": "x", "MessageAttributes": {name: {"DataType": kind, "StringValue": value}}},
                "InvalidParameterValue",
            )
            for name, kind, value in (
                ("a b", "String", "x"),
                ("dsync-group", "String", "x"),
                ("aWs.a", "String", "x"),
                ("Amazon.a", "String", "x"),
                (".a", "String", "x"),
                ("a.", "String", "x"),
                ("a§", "String", "x"),
                ("a", "Text", "x"),
                ("a", "String." + "x" * 250, "x"),
                ("a", "Number", "x"),
                ("a", "Number.float", "inf"),
                ("a", "String", "\x08"),
                ("a", "String", "x" * 9000),
            )
        ),
        *(("send_message", {"MessageBody": f"a{one}"}, "InvalidMessageContents") for one in "\0\x1f\uffff"),
        *(
            ("send_message", {"MessageBody": "x", "MessageGroupId": group}, "InvalidParameterValue")
            for group in ("", "a b", "ü", "a" * 129)
        ),
        (
            "send_message",
            {"MessageBody": "x", "MessageAttributes": dict.fromkeys("abcdefghijk", {"DataType": "String", "StringValue": "x"})},
            "InvalidParameterValue",
        ),
        ("send_message_batch", {"Entries": [{"Id": "a" * 81, "MessageBody": "x"}]}, "InvalidBatchEntryId"),
        ("delete_message_batch", {"Entries": [{"Id": "a:1", "ReceiptHandle": "b:1:1"}]}, "InvalidBatchEntryId"),
        ("send_message_batch", {"Entries": []}, "EmptyBatchRequest"),
        ("send_message_batch", {"Entries": [{"Id": "a", "MessageBody": "x"}] * 2}, "BatchEntryIdsNotDistinct"),
        (
            "send_message_batch",
            {"Entries": [{"Id": str(n), "MessageBody": "x"} for n in range(11)]},
            "TooManyEntriesInBatchRequest",
        ),
        (
            "send_message_batch",
            {"Entries": [{"Id": str(n), "MessageBody": "x" * 400_000} for n in range(3)]},
            "BatchRequestTooLong",
        ),
        ("receive_message", {"MaxNumberOfMessages": 11}, "InvalidParameterValue"),
        ("receive_message", {"WaitTimeSeconds": -1}, "InvalidParameterValue"),
        ("delete_message", {"ReceiptHandle": "nonsense"}, "ReceiptHandleIsInvalid"),
    ],
)
def test_bad_input_is_refused(sqs: Any, url: str, code: Code, action: str, given: dict[str, object], wanted: str) -> None:
    assert code(getattr(sqs, action), QueueUrl=url, **given) == wanted
    assert left(sqs, url) == 0
