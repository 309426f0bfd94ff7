"""A real worker of Celery drains a node whose memory is full. Each test starts its own node, with the dsd next to DSCTL."""

import itertools
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from driver import Shop
from manual import create_queue

DOCUMENT = "x" * 10_000


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 60
    while True:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        assert process.poll() is None and time.monotonic() < deadline, f"{process.args!r} has not started"
        time.sleep(0.05)


@pytest.fixture(params=["raft", "redis"])
def shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Shop]:
    """Returns the manual's application, on a node that has room for a few hundred chains."""
    dsctl = Path(os.environ["DSCTL"]).resolve()
    with ExitStack() as stack:

        def start(port: int, command: list[str], variables: dict[str, str] | None = None) -> None:
            process = stack.enter_context(subprocess.Popen(command, env=variables, cwd=tmp_path))
            stack.callback(process.kill)
            wait_for_port(port, process)

        settings = {"NODE_TYPE": "queue", "NODE_ID": "small", "DATA_DIR": str(tmp_path / "data"), "LOG_LEVEL": "error"}
        if request.param == "redis":
            port = free_port()
            start(port, ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--maxmemory", "8mb"])
            settings.update(REDIS_HOST="127.0.0.1", REDIS_PORT=str(port))
        else:
            settings.update(MAX_MEMORY_BYTES="16MiB")
        port = free_port()
        start(port, [str(dsctl.with_name("dsd"))], {**settings, "NODE_PORT": str(port)})
        subprocess.run([dsctl, "-e", f"127.0.0.1:{port}", "cluster", "wait", "--for", "all-up"], check=True)
        shop = Shop(f"http://127.0.0.1:{port}", "orders", tmp_path)
        stack.callback(shop.close)
        yield shop


def fill(shop: Shop, retries: int) -> list[str]:
    """Sends chains until the memory is full, and returns their orders."""
    orders = []
    with pytest.raises(Exception, match=r"OverLimit.*memory"):
        for order in map(str, itertools.count()):
            charge = shop.app.signature("charge", (order, DOCUMENT, retries), queue=shop.queue)
            (charge | shop.app.signature("receipt", queue=shop.queue)).delay()
            orders.append(order)
    assert len(orders) > 100
    return orders


def drain_full_backlog(shop: Shop, retries: int) -> None:
    orders = fill(shop, retries)
    # A poll for each task would make the test slow.
    shop.settings["worker_prefetch_multiplier"] = 100
    shop.start_worker(as_printed=True)
    # One timeout for the whole backlog would test the speed of the machine.
    for acked in range(0, len(orders) * (1 + retries), 100):
        shop.wait_for_acks(acked)
    shop.wait_until_empty()
    assert sorted(shop.notes()) == sorted(f"{task} {order}" for order in orders for task in ("charge", "receipt"))


@pytest.mark.parametrize("retries", [0, 1])
def test_a_worker_finishes_every_chain_of_a_full_backlog(shop: Shop, retries: int) -> None:
    create_queue(shop.node, shop.queue)
    drain_full_backlog(shop, retries)


def test_the_earlier_recipe_drains_a_full_backlog_too(shop: Shop) -> None:
    shop.use_earlier_recipe()
    drain_full_backlog(shop, retries=0)


def test_no_chain_is_lost_if_its_next_queue_has_filled_the_memory(shop: Shop) -> None:
    create_queue(shop.node, shop.queue)
    receipts = Shop(shop.node, "receipts", shop.steps)
    for order in map(str, range(12)):
        # The first task passes on a large result, so these chains use up the room for follow-ups.
        enlarge = shop.app.signature("enlarge", (order, 250_000), queue=shop.queue)
        (enlarge | shop.app.signature("receipt", queue=receipts.queue)).delay()
    waiting = len(fill(receipts, retries=0))
    shop.settings["worker_prefetch_multiplier"] = 100
    shop.start_worker(as_printed=True)
    shop.wait_until_empty()
    dead = shop.by_http("stats")["dead"]
    assert dead > 0
    assert dead + receipts.by_http("stats")["ready"] - waiting == 12
    receipts.close()
