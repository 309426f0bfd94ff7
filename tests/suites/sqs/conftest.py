"""boto3 for the nodes in SQS_NODES, which tests/e2e/http/sqs.rs has started."""

import os
import uuid
from collections.abc import Callable
from typing import Any

import boto3
import pytest
from botocore.config import Config


@pytest.fixture
def nodes() -> list[str]:
    return os.environ["SQS_NODES"].split(",")


@pytest.fixture
def connect(nodes: list[str]) -> Callable[..., Any]:
    def connect(node: int = 0, key: str = "any") -> Any:
        # Without its own checks, so that those of the node are tested.
        config = Config(parameter_validation=False)
        return boto3.client(
            "sqs", "us-east-1", endpoint_url=nodes[node], aws_access_key_id=key, aws_secret_access_key="any", config=config
        )

    return connect


@pytest.fixture
def sqs(connect: Callable[..., Any]) -> Any:
    return connect()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def url(sqs: Any, name: str) -> str:
    return str(sqs.create_queue(QueueName=name)["QueueUrl"])


@pytest.fixture
def code() -> Callable[..., str]:
    """The code of the error that a call must give."""

    def code(action: Any, **parameters: object) -> str:
        with pytest.raises(action.__self__.exceptions.ClientError) as raised:
            action(**parameters)
        return str(raised.value.response["Error"]["Code"]).removeprefix("AWS.SimpleQueueService.")

    return code
