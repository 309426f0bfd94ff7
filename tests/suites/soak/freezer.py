"""Freezes a node several times, with SIGSTOP and SIGCONT."""

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from log_reader import node_process
from proxy import fill_pool
from shop.journal import record
from systemd_machines import Machine

# The short freezes end before the proxy closes its connections, and the long one after the waiting requests have expired.
# The last freeze follows them, and lasts until the cluster has forgotten those requests.
# Each pair is the seconds of a freeze and of the pause after it, in which the proxy must start to use the node again.
FREEZES = ((3, 3), (3, 3), (3, 3), (14, 8))


@contextmanager
def frozen(machine: Machine, token: str) -> Iterator[None]:
    fill_pool(token)
    process = node_process(machine)
    os.kill(process, signal.SIGSTOP)
    start = time.time()
    yield
    record("freeze", machine=machine.name, start=start)
    os.kill(process, signal.SIGCONT)


@contextmanager
def frozen_repeatedly(machine: Machine, token: str) -> Iterator[None]:
    def freeze(last: ExitStack) -> None:
        for seconds, pause in FREEZES:
            with frozen(machine, token):
                time.sleep(seconds)
            time.sleep(pause)
        last.enter_context(frozen(machine, token))

    with ExitStack() as last, ThreadPoolExecutor() as pool:
        freezes = pool.submit(freeze, last)
        yield
        freezes.result()
