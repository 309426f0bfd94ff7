"""The section `page` of tests/bench. Usage: measure.py RECORDS ROUNDS SECONDS"""

import json
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from browser import chromium
from nodes import PROGRAMS, Node, cluster

QUEUES, GROUP, BATCH = 9_990, 64, 1_000
VIEWS = (
    "",
    "locks",
    "locks?q=lock/777",
    "locks/lock/777/7",
    "queues",
    "queues?sort=ready&q=77",
    "queues/big?skip=90000",
    "queues/big?state=dead",
    "cache",
    "nodes",
)
#: The page asks for these less often than every 2 s.
SECONDS = {"doctor": 15, "dlq-errors": 30, "events": 10, "history": 5, "cache/keys": 5, "deadlocks": 4, "peers": 4, "status": 4}
#: The list of queues makes these requests for each row.
ROW_SECONDS = {"span=60000ms": 10, "queue/show/queue-": 10}


def fill(locks: Node, queues: Node, records: int) -> None:
    """Leaves a little room for the locks and the queue of the load."""
    jobs = json.dumps({"jobs": [{"payload": "x" * 100}] * BATCH})

    def take(group: int) -> None:
        locks.do("lock/acquire", "", json.dumps({"names": [f"lock/{group}/{one}" for one in range(GROUP)]}), ttl="2h")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(take, range((records - BATCH) // GROUP)))
        list(pool.map(lambda number: queues.do("queue/push", f"queue-{number}", "x"), range(QUEUES)))
    for _ in range(records // BATCH + 2):
        queues.do("queue/push-batch", "big", jobs)
    for _ in range(20):
        receipts = [job["receipt"] for job in queues.do("queue/pop", "big", max=100)["items"]]
        queues.do("queue/reject", "big", json.dumps({"receipt": receipts, "error": "no mailbox"}))


def open_views(node: Node, rounds: int) -> list[set[str]]:
    """Prints how long each view takes, and returns what each asks for."""
    asked = []
    with chromium() as browser:
        for view in VIEWS:
            times = []
            for _ in range(rounds):
                browser.open("about:blank")
                browser.requests.clear()
                browser.open(f"{node.page}#/{view}")
                browser.settled()
                times.append(float(str(browser.value("performance.now()"))))
            print(f"page     #/{view:24} median {statistics.median(times):.0f} ms, slowest {max(times):.0f} ms", flush=True)
            if view.partition("?")[0] == "queues":
                # The rows load their workers after the list is shown.
                browser.until("/[0-9]/.test(document.querySelector('tbody tr:last-child').cells[2].innerText)")
            asked.append({url for _, url in browser.requests if "/v1/" in url})
    return asked


def poll(node: Node, url: str, stop: threading.Event, phase: float) -> None:
    """Asks as an open page does. A browser on the same cores would be what is measured."""
    every = next((seconds for word, seconds in (ROW_SECONDS | SECONDS).items() if word in url), 2)
    pause = every * phase
    while not stop.wait(pause):
        node.opener.open(url).read()
        pause = every


def p99(node: Node, role: str, urls: list[str], seconds: str) -> float:
    """Of the writes of four clients."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(urls) + 1) as pool:
        polls = [pool.submit(poll, node, url, stop, place / len(urls)) for place, url in enumerate(urls)]
        command = [str(PROGRAMS / "dsctl"), "-e", node.address, "bench", role, "-c", "4", "-d", f"{seconds}s", "-o", "json"]
        result = subprocess.run(command, capture_output=True, check=False)
        stop.set()
    for one in polls:
        one.result()
    result.check_returncode()
    return float(json.loads(result.stdout)["p99_ms"])


def main(records: int, rounds: int, seconds: str) -> None:
    """The pages are at a cache node, so that each of their requests is forwarded."""
    with cluster(*(f"{role}-{number}" for role in ("lock", "queue", "cache") for number in (1, 2, 3))) as nodes:
        fill(nodes.nodes["lock-1"], nodes.nodes["queue-1"], records)
        time.sleep(5)
        node = nodes.nodes["cache-1"]
        urls = [url for asked in open_views(node, rounds) for url in asked]
        for role in ("lock", "queue"):
            pairs = [(p99(node, role, [], seconds), p99(node, role, urls, seconds)) for _ in range(rounds)]
            none, ten = (statistics.median(column) for column in zip(*pairs, strict=True))
            print(f"page     p99 of {role}: {none:.1f} ms without a page, {ten:.1f} ms with ten; rounds {pairs}", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
