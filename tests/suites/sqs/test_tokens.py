"""A closed cluster. The variables READER, WRITER and WEB_ADMIN have tokens; the last one is for names that begin with web-."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from driver import Shop


def test_the_access_key_is_a_token(connect: Callable[..., Any], code: Callable[..., str], nodes: list[str]) -> None:
    reader, writer, web = (connect(key=os.environ[name]) for name in ("READER", "WRITER", "WEB_ADMIN"))
    url = web.create_queue(QueueName="web-mails")["QueueUrl"]
    assert url.startswith("https://")
    assert writer.create_queue(QueueName="web-mails")["QueueUrl"] == url
    pay = f"{nodes[0]}/000000000000/pay"
    writer.send_message(QueueUrl=pay, MessageBody="x")
    assert (reader.list_queues()["QueueUrls"], web.list_queues()["QueueUrls"]) == ([pay, url], [url])

    assert code(connect(key="AKIDEXAMPLE").receive_message, QueueUrl=url) == "InvalidClientTokenId"
    denied = [
        code(reader.send_message, QueueUrl=url, MessageBody="x"),
        code(reader.receive_message, QueueUrl=url),
        code(reader.create_queue, QueueName="new"),
        code(writer.create_queue, QueueName="pay", Attributes={"DelaySeconds": "900"}),
        code(writer.purge_queue, QueueUrl=pay),
        code(web.create_queue, QueueName="pay"),
        code(web.get_queue_url, QueueName="pay"),
        code(web.send_message, QueueUrl=pay, MessageBody="x"),
        code(web.delete_message, QueueUrl=pay, ReceiptHandle="a:1"),
        *(code(action, QueueUrl=pay) for action in (web.receive_message, web.get_queue_attributes, web.delete_queue)),
    ]
    assert code(writer.create_queue, QueueName="web-mails", Attributes={"DelaySeconds": "900"}) == "QueueAlreadyExists"
    assert denied == ["AccessDenied"] * len(denied)
    assert writer.receive_message(QueueUrl=pay)["Messages"][0]["Body"] == "x"


def test_the_celery_recipe_works_with_a_writer_token(
    connect: Callable[..., Any], nodes: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = connect(key=os.environ["WEB_ADMIN"])
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", os.environ["WRITER"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "any")
    with closing(Shop(nodes[0], "web-celery", tmp_path)) as shop:
        shop.start_worker(as_printed=True)
        shop.still_works("over TLS")
        (shop.signature("note", "first") | shop.signature("note", "next").set(queue="web-next")).delay()
        shop.wait_until(lambda: "QueueUrls" in admin.list_queues(QueueNamePrefix="web-next"))
        assert admin.receive_message(QueueUrl="web-next", WaitTimeSeconds=20)["Messages"]
    found = admin.get_queue_attributes(QueueUrl="web-next", AttributeNames=["VisibilityTimeout"])
    assert found["Attributes"] == {"VisibilityTimeout": "1800"}
    for queue in ("web-celery", "web-next"):
        admin.delete_queue(QueueUrl=queue)
