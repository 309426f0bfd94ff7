"""Configures HAProxy, and reads from its log where each request went."""

import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from shop.journal import Event
from shop.recipes import TOP, block
from systemd_machines import run

IDLE_CONNECTIONS = 24
LOG = r"""
    log stdout format raw local0
    http-request set-var(txn.key) req.hdr(Idempotency-Key)
    http-request set-var(txn.start) date(0,ms)
    http-request set-log-level silent unless { var(txn.key) -m found }
    log-format 'attempt ["%[var(txn.key)]", "%HP", "%s", "%[var(txn.start)]", %Tc, %Ta, %ST, "%rc", "%ts"]'
"""


def configure_proxy() -> None:
    """Follows docs/operate/proxies.md for a cluster with a secret, and adds a log."""
    subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-out", "proxy.pem", "-keyout", "proxy.pem.key")
    tls = block("operate/proxies.md", "verifyhost").splitlines()[-1].replace("/etc/", "")
    config = (TOP / "docker/proxies/haproxy.cfg").read_text().replace(" node-", " 10.0.0.")
    config = config.replace("default-server", f"default-server {tls}").replace("bind :8080", f"bind :8080 ssl crt proxy.pem{LOG}")
    Path("haproxy.cfg").write_text(config)


def fill_pool(token: str) -> None:
    """Leaves idle connections to each node in the proxy, as a busy application would.

    Only these can carry a request into a frozen node, because it finishes no handshake.
    """
    tls = ssl.create_default_context(cafile="proxy.pem")

    def connect(_: int) -> None:
        with suppress(OSError, HTTPException), closing(HTTPSConnection("localhost", 8080, timeout=2, context=tls)) as client:
            # HAProxy keeps only as many connections as were in use at once, so the requests must overlap.
            client.request("POST", "/v1/queue/pop/unused?wait=1s", headers={"Authorization": f"Bearer {token}"})
            client.getresponse().read()

    with ThreadPoolExecutor(IDLE_CONNECTIONS) as pool:
        list(pool.map(connect, range(IDLE_CONNECTIONS)))


def attempts() -> list[Event]:
    """Returns the requests that had an `Idempotency-Key`, each with the last node that the proxy tried."""
    lines = Path("proxy.log").read_text().split("\n")[:-1]
    rows = (json.loads(line.removeprefix("attempt")) for line in lines if line.startswith('attempt ["'))
    return [
        {"key": key, "path": path, "machine": server.replace("dsync-", "m"), "sent": connect_ms >= 0, "status": status}
        | {"start": int(start_ms) / 1000, "at": (int(start_ms) + total_ms) / 1000}
        for key, path, server, start_ms, connect_ms, total_ms, status, *_ in rows
        if key != "-"
    ]
