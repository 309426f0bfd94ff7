"""Runs the Celery recipes of docs/clients/sqs.md as they are printed, with only the address and the queue name replaced."""

import os
import re
import subprocess
from pathlib import Path
from typing import Any

from celery import Celery
from celery.signals import celeryd_init

MANUAL = (Path(__file__).parents[3] / "docs/clients/sqs.md").read_text()


def _block(containing: str) -> str:
    (block,) = (block for block in re.findall(r"```\w+\n(.*?)```", MANUAL, re.DOTALL) if containing in block)
    return str(block)


def celery_app(node: str) -> Any:
    """Returns the application for a node's URL. For `https`, it uses the recipe for a cluster with a secret."""
    scheme, address = node.split("://")
    code = _block("@localhost:9001").replace("localhost:9001", address)
    if scheme == "https":
        code = _block("dsync.example.org:9001").replace("dsync.example.org:9001", address) + code.split("\n", 2)[2]
    names: dict[str, Any] = {"Celery": Celery, "celeryd_init": celeryd_init, "os": os}
    exec(code, names)
    # As a module would, this keeps the recipe's signal handler alive: Celery holds only a weak reference.
    names["app"].recipe = names
    return names["app"]


def create_queue(node: str, name: str) -> None:
    arguments = _block("dsctl queue create celery").replace("celery", name).split()[1:]
    subprocess.run([os.environ["DSCTL"], "-e", node.removeprefix("http://"), *arguments], check=True)
