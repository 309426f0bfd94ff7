"""Host names and their last known addresses.

Each new connection looks its name up, so that a changed address is followed at once. But if the name has
worked before, it waits only a moment for that: a lease must be renewed while DNS is slow or down.
"""

from __future__ import annotations

import ipaddress
import socket
import threading
from typing import Any, Optional

from ._clock import now
from ._signals import is_from_handler

#: How long a look-up is waited for if there are known addresses.
GRACE = 0.05
#: A look-up that takes longer does not delay the next one: its packet may be lost.
OVERDUE = 1.0

# None of them has a lock, which a forked child could find taken: one assignment changes them.
_known: dict[str, list[str]] = {}
_last: dict[str, _LookUp] = {}
_silent: dict[str, str] = {}


class _LookUp:
    """A look-up in the background. Its answer is kept even if nobody waits for it any more."""

    def __init__(self, host: str) -> None:
        self.begun = now()
        self.done = threading.Event()
        self.error: Optional[Exception] = None
        try:
            threading.Thread(target=self._ask, args=(host,), name="dsync-look-up", daemon=True).start()
        except RuntimeError:
            # A program that ends starts no threads, and may still release its locks.
            self._ask(host)

    def _ask(self, host: str) -> None:
        try:
            _known[host] = [str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
        except (OSError, UnicodeError) as error:
            self.error = error
        finally:
            self.done.set()


def _addresses(host: str, timeout: float) -> list[str]:
    try:
        ipaddress.ip_address(host)
        return [host]
    except ValueError:
        pass
    look_up = _last.get(host)
    # Without known addresses its end is awaited, which never comes for one of the parent process.
    if look_up is None or host not in _known or look_up.done.is_set() or now() > look_up.begun + OVERDUE:
        look_up = _last[host] = _LookUp(host)
    look_up.done.wait(max(0.0, look_up.begun + GRACE - now()) if host in _known else timeout)
    if host not in _known:
        raise look_up.error or TimeoutError(f"the look-up of {host} timed out")
    return sorted(_known[host], key=lambda one: one == _silent.get(host))


def avoid(host: str, address: str) -> None:
    """This address of a name did not answer: its others are tried first."""
    _silent[host] = address


def connect(address: tuple[str, int], timeout: float, *options: Any) -> socket.socket:
    """As `socket.create_connection`."""
    host, port = address
    *others, last = _addresses(host, timeout)
    for one in others:
        try:
            return socket.create_connection((one, port), timeout, *options)
        except OSError as error:
            if is_from_handler(error):
                raise
            avoid(host, one)
    return socket.create_connection((last, port), timeout, *options)
