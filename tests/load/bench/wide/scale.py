"""Times the commands of an operator with N and with 10 N keys, jobs and locks. Their cost must not depend on N."""

import ssl
import time
import urllib.request
from collections.abc import Callable
from contextlib import closing
from functools import partial
from statistics import median

from closed_cache import Connection
from headline.stage import until

from . import resp
from .clients import SMALL, Case
from .inputs import Inputs
from .servers import Dsync
from .timing import expect, repeat

N = 10_000
#: How long each command is repeated in a round.
SECONDS = 0.15


def metrics(server: Dsync) -> None:
    # The leader has the most to report.
    url = f"https://127.0.0.1:{server.cluster.metrics_ports[1]}/metrics"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {server.token}"})
    context = ssl.create_default_context(cafile=server.ca)
    context.check_hostname = False  # The certificate names the cluster, not an address.
    with urllib.request.urlopen(request, context=context) as page:
        expect(b"dsync_" in page.read(), True)


PROBES: dict[str, Callable[[Dsync, Connection], object]] = {
    "scale: `DBSIZE`": lambda _, connection: expect(connection.pipeline([("DBSIZE",)])[0][:1], b":"),
    "scale: `INFO`": lambda _, connection: expect(connection.pipeline([("INFO",)])[0][:1], b"$"),
    "scale: `dsctl cache stats`": lambda server, _: server.dsctl("cache", "stats"),
    "scale: the metrics page": lambda server, _: metrics(server),
    "scale: `dsctl doctor cluster health`": lambda server, _: server.dsctl("doctor", "cluster", "health"),
}


def grow(inputs: Inputs, server: Dsync, present: int, total: int) -> None:
    size = inputs.vary(SMALL)
    resp.fill_keys(inputs, server, total, size)
    until(lambda: server.cli("DBSIZE") == str(total))
    server.push_lines(inputs.value(size), total - present)
    # Ten locks share a lease, because the number of sessions is limited.
    locks = Case(inputs, "hold", 0, 8)
    locks.run_loop(server, *locks.wrk(server), (total - present) // 10)


def measure(inputs: Inputs, server: Dsync, names: list[str], rounds: int) -> list[list[str]]:
    """Returns the lines of the table. It leaves the locks held, so it must run last."""
    server.reset()
    count = inputs.vary(N)
    times: dict[str, list[float]] = {name: [] for name in names}
    for present, total in ((0, count), (count, 10 * count)):
        grow(inputs, server, present, total)
        # Snapshots of what was just written would be timed too.
        time.sleep(2)
        with closing(server.connect()) as connection:
            for name in names:
                probe = partial(PROBES[name], server, connection)
                times[name].append(1000 / median(repeat(SECONDS, probe) for _ in range(rounds)))
    build = server.programs.name
    return [[name, build, f"{few:.2f}", f"{many:.2f}", f"{many / few:.1f}x"] for name, (few, many) in times.items()]
