"""A plugin for pytest that runs LocalStack's test_sqs.py against the node at SQS_NODE: see tests/suites/sqs-suite.

It runs every test that is marked as validated at Amazon, also those that LocalStack skips, and with Amazon's times. A test is
skipped at the moment when it creates a FIFO queue or turns to the query protocol. Each answer must be the recorded one,
but for the wording of an error, and for ids, times and addresses.
"""

import hashlib
import json
import os
import re
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import MagicMock

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

NODE = os.environ["SQS_NODE"]
REGION, ACCOUNT = "us-east-1", "000000000000"
#: The recordings have the first in place of the second.
RECORDED_AS = {
    "http://sqs.<region>.localhost.localstack.cloud:4566": NODE,
    "<region>": REGION,
    "<partition>": "aws",
    "111111111111": ACCOUNT,
}
#: Such as <uuid:2>. In one test, each stands for one value, and different ones for different values.
PLACEHOLDER = re.compile(r"(.*)(<[a-z-]+:\d+>)")
#: dsync has its own wording, and its own tokens for pages.
ANY_TEXT = {"Message", "message", "NextToken"}


def needs_the_query_protocol(*_: object, **__: object) -> NoReturn:
    pytest.skip("query protocol")


def short_uid() -> str:
    return uuid.uuid4().hex[:8]


def arn(name: str, account_id: str, region_name: str) -> str:
    return f"arn:aws:sqs:{region_name}:{account_id}:{name}"


def poll_condition(condition: Callable[[], object], timeout: float, interval: float = 0.5) -> bool:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def retry(function: Callable[..., object], retries: int = 3, sleep: float = 1, **arguments: object) -> object:
    for _ in range(retries):
        with suppress(Exception):
            return function(**arguments)
        time.sleep(sleep)
    return function(**arguments)


def markers() -> SimpleNamespace:
    """Only `validated` has an effect: the fields that LocalStack does not compare are compared too."""
    other = pytest.mark.other
    aws = SimpleNamespace(validated=pytest.mark.validated, only_localstack=other, needs_fixing=other)
    parity, snapshot = SimpleNamespace(aws_validated=aws.validated), SimpleNamespace(skip_snapshot_verify=other)
    return SimpleNamespace(aws=aws, parity=parity, snapshot=snapshot, requires_in_process=other)


def replace_imports() -> None:
    """What the tests that are run take from LocalStack. Any other name of these modules is a mock."""
    modules: dict[str, dict[str, object]] = {
        "localstack.aws.api.lambda_": {},
        "localstack.services.sqs.constants": {
            "DEFAULT_MAXIMUM_MESSAGE_SIZE": 1024 * 1024,
            "SQS_UUID_STRING_SEED": "123e4567-e89b-12d3-a456-426614174000",
        },
        "localstack.services.sqs.models": {},
        "localstack.services.sqs.provider": {"MAX_NUMBER_OF_MESSAGES": 10},
        "localstack.services.sqs.utils": {},
        "localstack.testing.aws.util": {"is_aws_cloud": lambda: True},
        "localstack.testing.config": {},
        "localstack.testing.pytest": {"markers": markers()},
        "localstack.utils.aws": {"arns": SimpleNamespace(sqs_queue_arn=arn)},
        "localstack.utils.aws.arns": {"get_partition": lambda _: "aws"},
        "localstack.utils.aws.request_context": {},
        "localstack.utils.common": {
            "poll_condition": poll_condition,
            "retry": retry,
            "short_uid": short_uid,
            "short_uid_from_seed": lambda seed: hashlib.sha1(seed.encode()).hexdigest()[:8],
        },
        "localstack.utils.strings": {"token_generator": str},
        "localstack.utils.urls": {},
        "localstack": {},
        "localstack_snapshot.snapshots.transformer": {},
        "requests": {"get": needs_the_query_protocol, "post": needs_the_query_protocol},
        "tests.aws.services.lambda_.functions": {},
        "tests.aws.services.lambda_.test_lambda": {},
    }
    for name, members in modules.items():
        sys.modules[name] = MagicMock()
        for member, value in members.items():
            setattr(sys.modules[name], member, value)


def refuse_other_hosts(event: str, arguments: tuple[Any, ...]) -> None:
    """Some tests name hosts of Amazon."""
    if event == "socket.getaddrinfo" and f"http://{arguments[0]}:{arguments[1]}" != NODE:
        pytest.fail(f"it turns to {arguments[0]}:{arguments[1]}")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "validated: it has passed at Amazon")
    config.addinivalue_line("markers", "other: any other mark of LocalStack")
    sys.addaudithook(refuse_other_hosts)
    replace_imports()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    def is_twin(item: pytest.Item) -> bool:
        return hasattr(item, "callspec") and item.callspec.params.get("aws_sqs_client") == "sqs_query"

    items[:] = [item for item in items if item.get_closest_marker("validated") and not is_twin(item)]
    for item in items:
        item.own_markers[:] = [marker for marker in item.own_markers if marker.name != "skip"]


class Snapshot:
    """Compares answers with those that were recorded for one test."""

    transform = add_transformer = MagicMock()

    def __init__(self, recorded: dict[str, Any]) -> None:
        self.recorded = recorded
        self.values: dict[str, str] = {}

    def match(self, name: str, answer: object) -> bool:
        self.compare(name, self.recorded[name], answer)
        return True

    def compare(self, path: str, wanted: Any, got: Any) -> None:
        key = path.rsplit("/", 1)[-1]
        if key == "ResponseMetadata":
            self.compare(f"{path}/HTTPStatusCode", wanted["HTTPStatusCode"], got["HTTPStatusCode"])
        elif key in ANY_TEXT or wanted == "timestamp":
            assert got, f"{path} is empty"
        elif isinstance(wanted, dict):
            assert set(got) == set(wanted), f"{path} lacks {set(wanted) - set(got)}, and adds {set(got) - set(wanted)}"
            for field, value in wanted.items():
                self.compare(f"{path}/{field}", value, got[field])
        elif isinstance(wanted, list):
            assert len(got) == len(wanted), f"{path} has {len(got)} items, not {len(wanted)}"
            for at, (one, other) in enumerate(zip(wanted, got, strict=True)):
                self.compare(f"{path}/{at}", one, other)
        elif isinstance(wanted, str):
            self.compare_text(path, wanted, repr(got) if isinstance(got, bytes) else got)
        else:
            assert got == wanted, f"{path} is {got!r}, not {wanted!r}"

    def compare_text(self, path: str, wanted: str, got: str) -> None:
        for recorded, here in RECORDED_AS.items():
            wanted = wanted.replace(recorded, here)
        if found := PLACEHOLDER.fullmatch(wanted):
            beginning, placeholder = found.groups()
            value = got.removeprefix(beginning)
            if placeholder not in self.values:
                assert value not in self.values.values(), f"{path} is {got!r} again"
            wanted = beginning + self.values.setdefault(placeholder, value)
        assert got == wanted, f"{path} is {got!r}, not {wanted!r}"


@cache
def recordings(tests: Path) -> Any:
    return json.loads(tests.with_suffix(".snapshot.json").read_text())


@pytest.fixture
def snapshot(request: pytest.FixtureRequest) -> Snapshot:
    test = request.node.nodeid.split("::", 1)[1]
    recording = recordings(request.path).get(f"tests/aws/services/sqs/test_sqs.py::{test}", {})
    return Snapshot(recording.get("recorded-content", {}))


def skip_fifo(params: dict[str, Any], **_: object) -> None:
    if params.get("Attributes", {}).get("FifoQueue", "").lower() == "true":
        pytest.skip("FIFO queue")


class Clients:
    def __init__(self, region_name: str = REGION, endpoint_url: str = NODE) -> None:
        # Without its own checks, so that those of the node are tested.
        config = Config(parameter_validation=False)
        self.sqs = boto3.client(
            "sqs", region_name, endpoint_url=endpoint_url, aws_access_key_id="any", aws_secret_access_key="any", config=config
        )
        self.sqs.meta.events.register("provide-client-params.sqs.CreateQueue", skip_fifo)

    @property
    def sqs_query(self) -> NoReturn:
        needs_the_query_protocol()


@pytest.fixture
def aws_client() -> Clients:
    return Clients()


@pytest.fixture
def aws_client_factory() -> type[Clients]:
    return Clients


@pytest.fixture
def aws_http_client_factory() -> NoReturn:
    needs_the_query_protocol()


@pytest.fixture
def region_name() -> str:
    return REGION


@pytest.fixture
def account_id() -> str:
    return ACCOUNT


@pytest.fixture
def cleanups() -> Iterator[list[Callable[[], object]]]:
    steps: list[Callable[[], object]] = []
    yield steps
    for step in steps:
        with suppress(ClientError):
            step()


@pytest.fixture
def sqs_create_queue(aws_client: Clients, cleanups: list[Callable[[], object]]) -> Callable[..., str]:
    def create(**parameters: object) -> str:
        url = str(aws_client.sqs.create_queue(**{"QueueName": f"test-queue-{short_uid()}", **parameters})["QueueUrl"])
        cleanups.append(lambda: aws_client.sqs.delete_queue(QueueUrl=url))
        return url

    return create


@pytest.fixture
def sqs_queue(sqs_create_queue: Callable[..., str]) -> str:
    return sqs_create_queue()


@pytest.fixture
def sqs_get_queue_arn(aws_client: Clients) -> Callable[[str], str]:
    return lambda url: aws_client.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


@pytest.fixture
def sqs_queue_exists(aws_client: Clients) -> Callable[[str], bool]:
    return lambda url: url in aws_client.sqs.list_queues().get("QueueUrls", [])


@pytest.fixture
def sqs_collect_messages(aws_client: Clients) -> Callable[..., list[Any]]:
    def collect(url: str, expected: int, timeout: int, attribute_names: object, message_attribute_names: object) -> list[Any]:
        messages: list[Any] = []

        def receive() -> bool:
            names = {"AttributeNames": attribute_names, "MessageAttributeNames": message_attribute_names}
            messages.extend(aws_client.sqs.receive_message(QueueUrl=url, **names).get("Messages", []))
            return len(messages) >= expected

        assert poll_condition(receive, timeout), f"{len(messages)} of {expected} messages have come"
        return messages

    return collect
