"""Get-or-load: one loader for all who miss a key."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from . import _batch, _errors
from ._clock import ms, now
from ._errors import Error, Unmet
from ._request import Payload, Request, encoded, new_id, path, post
from ._retry import Limits, brief

if TYPE_CHECKING:
    from ._client import Client

#: Seconds for which a loader that has died is waited for.
LEASE = 5.0
#: Seconds for which one request waits for another loader.
POLL = 5.0


class Load:
    """One call of `Cache.get_or_load` that has missed its key. `fill` has the parameters with which the value is set."""

    def __init__(self, client: Client, key: str, fill: Mapping[str, Any]) -> None:
        self._client, self._key, self._fill = client, key, fill

    def run(self, loader: Callable[[], Payload], until: float) -> bytes:
        """The value of another loader, or that of this one."""
        turn = self._turn(until)
        if turn["item"] is not None:
            return _batch.bytes_in(turn["item"], "value")
        ticket, done, is_stored = turn["ticket"], threading.Event(), False
        threading.Thread(target=self._keep, args=(ticket, done), name="dsync-load", daemon=True).start()
        try:
            value = encoded(loader())
            is_stored = self._store(ticket, value)
            return value
        finally:
            done.set()
            if not is_stored:
                # Otherwise the next caller waits for the lease.
                with contextlib.suppress(Error):
                    self._renew(ticket, 0, brief(self._client.timeout))

    def _turn(self, until: float) -> dict[str, Any]:
        stale = self._fill["stale_while_loading_ms"]
        while True:
            wait = max(0.0, min(POLL, until - now()))
            request = post("cache/load", self._key, lease_ms=ms(LEASE), wait_ms=ms(wait), stale_while_loading_ms=stale)
            turn = self._client._call(replace(request, wait=wait), Limits(self._client.timeout))
            if turn["result"] != "busy":
                return turn
            if now() >= until:
                raise Error(408, _errors.local("timeout", f"another caller is still loading {self._key}"))

    def _keep(self, ticket: str, done: threading.Event) -> None:
        while not done.wait(LEASE / 5):
            try:
                self._renew(ticket, LEASE, Limits(LEASE / 2, attempt=1.0))
            except Unmet:
                return
            except Error:
                continue

    def _renew(self, ticket: str, lease: float, limits: Limits) -> None:
        request = post("cache/renew-load", self._key, ticket=ticket, lease_ms=ms(lease))
        self._client._call(request, limits)

    def _store(self, ticket: str, value: bytes) -> bool:
        request = Request("PUT", path("cache/key", self._key), {**self._fill, "ticket": ticket}, value, key=new_id())
        try:
            self._client._call(request, Limits(self._client.timeout, repeat=False))
        except Unmet:
            return False
        except Error as error:
            if error.status == 400:
                raise
            # The caller has its value all the same.
            _errors.log.warning("the value of %s was not stored: %s", self._key, error)
            return False
        return True
