"""Changes over HTTP that go through HAProxy, and are repeated under their `Idempotency-Key`."""

import itertools
import json
import ssl
import threading
import time
import uuid
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection

from django.conf import settings
from django.tasks import default_task_backend

from shop.journal import record

# Their sum is below the 8 s for which the cache remembers a request.
ATTEMPT_SECONDS = (1, 1, 2, 3)
TLS = ssl.create_default_context(cafile="proxy.pem")
# Each thread keeps its connection, because HAProxy does not use its pool for the first request on a new one.
kept_alive = threading.local()
versions = itertools.count(1)


def request(method: str, path: str, body: str = "") -> tuple[bytes | None, bool]:
    """Returns the body of the response, or `None` if the key is missing, and whether the request was repeated."""
    headers = {"Authorization": f"Bearer {settings.TOKEN}"} | ({} if method == "GET" else {"Idempotency-Key": uuid.uuid4().hex})
    end, problem = time.monotonic() + sum(ATTEMPT_SECONDS), "no response"
    for attempt, seconds in enumerate(ATTEMPT_SECONDS):
        connection = vars(kept_alive).pop("connection", None) or HTTPSConnection("localhost", 8080, context=TLS)
        next_attempt = time.monotonic() + seconds
        if next_attempt > end + 1:
            break
        with suppress(OSError, HTTPException):
            connection.request(method, f"/v1/{path}", body, headers)
            connection.sock.settimeout(seconds)
            response = connection.getresponse()
            content = response.read()
            missing = method == "GET" and response.status == HTTPStatus.NOT_FOUND
            if missing or response.status < HTTPStatus.MULTIPLE_CHOICES:
                kept_alive.connection = connection
                return None if missing else content, attempt > 0
            problem = f"{response.status} {content.decode()}"
        # The attempt stays open while that is safe, because a node may drop the request of a client that has gone.
        threading.Timer(end - time.monotonic(), connection.close).start()
        time.sleep(max(0, next_attempt - time.monotonic()))
    raise RuntimeError(problem)


def add_point(host: int) -> None:
    """The counter has no time to live, so it is never evicted."""
    content, _ = request("POST", f"cache/incr/points-{host}")
    record("points", host=host, number=int(json.loads(content or "")["number"]))


def replace_banner(host: int) -> None:
    """Reads first, to see an old value that has come back since the last call."""
    key, start = f"banner-{host}", time.time()
    content, _ = request("GET", f"cache/key/{key}")
    record("read", key=key, start=start, version=content and int(content))
    # A copy of a repeated write may still wait in a node. It can do harm only once there is a newer value.
    for version in itertools.islice(versions, 2):
        _, repeated = request("PUT", f"cache/key/{key}", str(version))
        record("write", key=key, version=version)
        if not repeated:
            return


def push_invoice() -> None:
    name = uuid.uuid4().hex
    request("POST", "queue/push/invoices", name)
    record("invoice", name=name)


def take_invoices() -> None:
    for job in default_task_backend.client.queue("invoices").pop(10, wait=5, lease=15):
        record("invoice done", name=job.text, attempt=job.attempt)
        job.ack()
