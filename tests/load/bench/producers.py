"""Times `dsctl lock acquire` beside 64 and 800 HTTPS connections that push jobs.

The connections are opened before the load begins, so the result does not include a burst of TLS handshakes. wrk cannot do
that: it opens all sockets first, and on a busy host the nodes close them before it has sent its handshakes.
"""

from __future__ import annotations

import argparse
import json
import math
import re
import selectors
import socket
import ssl
import subprocess
import time
import uuid
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

FEW, MANY = 64, 800
QUEUE = "producers"
SUCCESS = "success"
WARMUP_SECONDS = 1
TIMEOUT_SECONDS = 60
CONTENT_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
# A batch returns 200 even if the queue has refused some of its jobs.
FAILED_JOBS = re.compile(rb'"failed": ?"?[1-9]')


@dataclass
class Totals:
    """The results of all rounds with one number of connections."""

    acquire_ms: list[float] = field(default_factory=list)
    failed_acquires: int = 0
    pushes: int = 0
    push_errors: Counter[str] = field(default_factory=Counter)
    seconds: float = 0
    generator_cpu_seconds: float = 0

    def percentile(self, percent: int) -> float:
        return sorted(self.acquire_ms)[math.ceil(len(self.acquire_ms) * percent / 100) - 1]


class Producer:
    """A keep-alive connection with at most one request in flight."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        host, port = address.split(":")
        plain = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = context.wrap_socket(plain, server_hostname="localhost")
        self.received = b""

    def send(self, request: bytes) -> None:
        self.socket.settimeout(TIMEOUT_SECONDS)
        self.socket.sendall(request)
        self.socket.setblocking(False)

    def receive(self) -> str | None:
        """Returns SUCCESS or the kind of error, or None if the response is incomplete."""
        try:
            data = self.socket.recv(65536)
        except ssl.SSLWantReadError:
            return None
        if not data:
            raise ConnectionError("a node closed a producer's connection")
        self.received += data
        head, separator, body = self.received.partition(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        if not separator or not length or len(body) < int(length[1]):
            return None
        self.received = b""
        status = head.split()[1].decode()
        if not status.startswith("2"):
            return status
        return "partial batch" if FAILED_JOBS.search(body) else SUCCESS


def push_request(token: str, batch: int) -> bytes:
    route, body = "push", "x" * 100
    if batch > 1:
        route, body = "push-batch", json.dumps({"jobs": [{"payload": body}] * batch})
    return (
        f"POST /v1/queue/{route}/{QUEUE} HTTP/1.1\r\nHost: localhost\r\n"
        f"Authorization: Bearer {token}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


def connect(nodes: list[str], ca: Path, request: bytes) -> list[Producer]:
    context = ssl.create_default_context(cafile=ca)
    producers = []
    for number in range(MANY):
        producer = Producer(nodes[number % len(nodes)], context)
        # A node closes a connection that stays silent after its handshake.
        producer.send(request)
        producers.append(producer)
        # A node assigns threads in the order of first requests. Waiting here gives the small load the threads that it
        # would get without the other connections.
        if number == FEW - 1:
            wait_for_responses(producers)
    wait_for_responses(producers[FEW:])
    return producers


def wait_for_responses(producers: list[Producer]) -> None:
    for producer in producers:
        producer.socket.settimeout(TIMEOUT_SECONDS)
        while (outcome := producer.receive()) is None:
            pass
        if outcome != SUCCESS:
            raise RuntimeError(f"the first push of a connection failed: {outcome}")


def time_acquires(dsctl: Path, seconds: float) -> list[tuple[float, bool]]:
    """Returns the milliseconds of each process, and whether it failed."""
    time.sleep(WARMUP_SECONDS)
    runs = []
    deadline = time.monotonic() + seconds
    while (begin := time.monotonic()) < deadline:
        command = [str(dsctl), "lock", "acquire", uuid.uuid4().hex, "--ttl", "10s"]
        code = subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode
        runs.append(((time.monotonic() - begin) * 1000, code != 0))
    return runs


def run_load(
    options: argparse.Namespace, timer: Executor, producers: list[Producer], request: bytes, totals: Totals
) -> None:
    """Pushes until the lock requests have been timed, and then waits for the outstanding responses."""
    begin, cpu_begin = time.monotonic(), time.process_time()
    deadline = begin + options.seconds + TIMEOUT_SECONDS
    acquires = timer.submit(time_acquires, options.dsctl, options.seconds)
    with selectors.DefaultSelector() as selector:
        for producer in producers:
            selector.register(producer.socket, selectors.EVENT_READ, producer)
            producer.send(request)
        while selector.get_map():
            if time.monotonic() > deadline:
                raise TimeoutError("the pushes or the lock requests did not finish")
            is_over = acquires.done()
            for key, _ in selector.select(1):
                outcome = key.data.receive()
                if outcome is None:
                    continue
                if outcome == SUCCESS:
                    totals.pushes += 1
                else:
                    totals.push_errors[outcome] += 1
                if is_over:
                    selector.unregister(key.fileobj)
                else:
                    key.data.send(request)
    totals.seconds += time.monotonic() - begin
    totals.generator_cpu_seconds += time.process_time() - cpu_begin
    for milliseconds, failed in acquires.result():
        totals.acquire_ms.append(milliseconds)
        totals.failed_acquires += failed
    # Nobody pops the jobs, and a node whose memory is full refuses pushes at little cost.
    purge = [options.dsctl, "queue", "purge", QUEUE, "--confirm", QUEUE, "--timeout", f"{TIMEOUT_SECONDS}s"]
    subprocess.run(purge, stdout=subprocess.DEVNULL, check=True)


def report(batch: int, results: dict[int, Totals]) -> None:
    for connections, totals in results.items():
        print(
            f"batch={batch} connections={connections}  acquire p50={totals.percentile(50):.0f}ms"
            f" p90={totals.percentile(90):.0f}ms max={totals.percentile(100):.0f}ms"
            f" runs={len(totals.acquire_ms)} errors={totals.failed_acquires};"
            f" push jobs/s={totals.pushes * batch / totals.seconds:.0f} errors={dict(totals.push_errors) or 0};"
            f" generator {totals.generator_cpu_seconds / totals.seconds:.0%} of a core"
        )
    p50, p90 = (results[MANY].percentile(it) / results[FEW].percentile(it) for it in (50, 90))
    print(f"ratio    batch={batch}  {MANY}/{FEW} connections: p50 {p50:.1f}x, p90 {p90:.1f}x", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dsctl", type=Path, required=True)
    parser.add_argument("--ca", type=Path, required=True)
    parser.add_argument("--token-file", type=Path, required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--batches", required=True, help="numbers of jobs in a request, separated by commas")
    parser.add_argument("nodes", nargs="+", help="the nodes that receive the pushes")
    options = parser.parse_args()
    token = options.token_file.read_text().strip()
    producers = connect(options.nodes, options.ca, push_request(token, 1))
    # A thread would wait for the interpreter lock, which would add to the times of the lock requests.
    with ProcessPoolExecutor(1) as timer:
        for batch in map(int, options.batches.split(",")):
            results = {FEW: Totals(), MANY: Totals()}
            for _ in range(options.rounds):
                for connections, totals in results.items():
                    run_load(options, timer, producers[:connections], push_request(token, batch), totals)
            report(batch, results)


if __name__ == "__main__":
    main()
