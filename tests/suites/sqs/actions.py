"""What the tests of messages share."""

import json
import urllib.request
from collections.abc import Callable
from typing import Any

Code = Callable[..., str]
#: Longer than anything here takes.
WAIT = 20


def receive(sqs: Any, url: str, wait: int = WAIT, **more: object) -> list[Any]:
    return list(sqs.receive_message(QueueUrl=url, WaitTimeSeconds=wait, **more).get("Messages", []))


def left(sqs: Any, url: str) -> int:
    found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    return sum(int(count) for name, count in found.items() if name.startswith("Approximate"))


def by_http(node: str, route: str, body: bytes = b"") -> Any:
    with urllib.request.urlopen(f"{node}/v1/queue/{route}", body) as response:
        return json.load(response)
