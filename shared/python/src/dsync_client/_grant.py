"""One grant of a lock: its renewal, its loss and its release."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Optional

from ._clock import POLL, ms, now
from ._errors import Error, LockLost, NotAcquired, is_gone, local, log
from ._lease import WATCH, Lease, Lost, Renewal, in_background
from ._request import get, post
from ._retry import Limits
from ._terms import Terms

if TYPE_CHECKING:
    from ._client import Client


class Grant:
    """The locks of one request, which have one lease."""

    def __init__(self, client: Client, terms: Terms, document: Mapping[str, Any], sent: float) -> None:
        items = document.get("items", [document])
        self._client, self.terms = client, terms
        self.tokens: dict[str, int] = {one["name"]: int(one["token"]) for one in items}
        self.mode: str = items[0]["mode"]
        self.session: str = items[0]["session"]
        self.lease = Lease(terms.ttl, sent, items[0]["expires_in_ms"] / 1000)
        self.lost = Lost()
        #: Its holder has given it up.
        self.ended = False
        #: The names that the nodes may still hold for it.
        self.held = list(self.tokens)
        self._why: Optional[Error] = None
        self._renewal: Optional[Renewal] = None
        self._converted = self._watched = self._release_failed = False
        # When the nodes were last asked about it.
        self._asked = sent

    def keep(self, lost: Lost) -> None:
        """Renews it from now on."""
        self.lost, lost.lease, lost.confirm = lost, self.lease, self._confirm
        self._renewal = Renewal(self.lease, self.renew, self._lose)

    def renew(self, at_least: float = 0.1) -> None:
        # One name would renew the lease of all, but each can be taken away.
        sent = now()
        left = [self._ask("renew", name, self.lease.limits(at_least), ttl_ms=ms(self.terms.ttl)) for name in self.tokens]
        self.lease.renewed(sent, min(one["expires_in_ms"] for one in left) / 1000)
        self._asked = sent

    def watch(self) -> None:
        """From now on, a lock that is taken away is noticed before its next grant."""
        if self._renewal and not self._watched and self.lease.is_own:
            self._watched = True
            self._renewal.every(WATCH, self._look)

    def check(self) -> None:
        if not self.lease.is_own and not self.ended:
            # A forked child does not hear of its parent's renewals.
            try:
                return self._confirm()
            except Error as error:
                self.lost.set()
                raise LockLost(error.status, error.problem) from error
        if not self.ended and not self.lost.is_set():
            if now() > self._asked + 2 * WATCH:
                self._look()
            self.watch()
        if self.lost.is_set():
            raise self._loss() from self._why
        if self.ended:
            raise not_held(self.terms)

    def release(self, within: float) -> None:
        """After a failure it can be called again."""
        self._check_process()
        if not self.held:
            raise self._loss() if self.lost.is_set() else not_held(self.terms)
        # Only the nodes know that it is gone: one that could not be renewed may still be held.
        limits = replace(self.lease.limits(), within=min(within, POLL) if self.lost.is_set() else within)
        self.end()
        try:
            self._release(limits)
        except Error as error:
            if error.retryable and not self._release_failed and not self.lease.is_over:
                self._release_failed = True
                in_background("release", lambda: self._release(self.lease.limits()))
            if not self.lost.is_set():
                raise
        if self.lost.is_set():
            raise self._loss() from self._why

    def end(self) -> None:
        self.ended, self.lost.lease = True, None
        if self._renewal:
            self._renewal.stop()

    def dropped(self) -> None:
        """Nobody can release it any more. This is a finalizer, which may run in any thread at any time."""
        if self._renewal and not self.ended and self.lease.is_own:
            self._renewal.order(self._release_dropped)

    def convert(self, to: str, wait: float) -> None:
        if len(self.tokens) > 1:
            raise ValueError("only a lock with one name can be converted")
        self._check_process()
        (name,), until = self.tokens, now() + wait
        self._converted = True
        while True:
            if self.ended or self.lost.is_set():
                self.check()
            # A conversion has no ticket, so a long wait consists of short ones.
            part = max(0.0, min(POLL, until - now()))
            try:
                done = self._ask("convert", name, Limits(self._client.timeout), part, to=to, wait_ms=ms(part))
            except NotAcquired as refused:
                if refused.status != 423 or now() >= until:
                    raise
            except Error as error:
                if is_gone(error):
                    self._look()
                    self.check()
                raise
            else:
                self.tokens[name], self.mode = int(done["token"]), done["mode"]
                return

    def _ask(self, verb: str, name: str, limits: Limits, wait: float = 0, **more: Any) -> dict[str, Any]:
        while True:
            token = self.tokens[name]
            request = (get if verb == "validate" else post)(f"lock/{verb}", name, token=str(token), **more)
            try:
                return self._client._call(replace(request, wait=wait), limits)
            except Error as error:
                if not (self._converted and is_gone(error) and self._follow_conversion(name, token, limits)):
                    raise

    def _follow_conversion(self, name: str, token: int, limits: Limits) -> bool:
        """Whether the grant has a new token. The answer that tells of it may be on its way, or lost."""
        try:
            holders = self._client._call(get("lock/show", name), limits)["holders"]
        except Error as error:
            if error.retryable:
                raise
            return False
        for holder in holders:
            if holder["session"] == self.session and int(holder["token"]) != token:
                self.tokens[name], self.mode = int(holder["token"]), holder["mode"]
                return True
        return False

    def _release(self, limits: Limits) -> None:
        for name in self.held:
            try:
                self._ask("release", name, limits)
            except Error as error:
                if not is_gone(error):
                    raise
                if not self._release_failed:
                    self._lose(error)
            self.held = [other for other in self.held if other != name]

    def _release_dropped(self) -> None:
        log.warning("the lock %s was dropped without a release, and is released now", self.terms.what)
        # Somebody may have kept the event alone.
        self.lost.set()
        with contextlib.suppress(Error):  # It ends with its lease.
            self.release(self._client.timeout)

    def _look(self) -> None:
        """If no node answers at once, the lease says whether it holds."""
        try:
            self._validate(Limits(min(1.0, self.terms.ttl / 6), steady=True))
        except Error as error:
            if is_gone(error) and not self.ended:
                self._lose(error)
        self._asked = now()

    def _confirm(self) -> None:
        self._validate(Limits(self._client.timeout, steady=True))

    def _validate(self, limits: Limits) -> None:
        for name in self.tokens:
            sent = now()
            # An older request may want the lock, and gets it after a grace period.
            self.lease.at_most(sent, self._ask("validate", name, limits)["expires_in_ms"] / 1000)

    def _check_process(self) -> None:
        if not self.lease.is_own:
            raise Error(0, local("other_process", f"the lock {self.terms.what} belongs to the process that acquired it"))

    def _lose(self, why: Optional[Error]) -> None:
        self._why = self._why or why
        self.lost.set()
        if self._renewal:
            self._renewal.stop()

    def _loss(self) -> LockLost:
        if self._why and is_gone(self._why):
            return LockLost(self._why.status, self._why.problem)
        why = "was not renewed in time" + (", or has reached its max_hold" if self.terms.max_hold_ms else "")
        detail = f"the lock {self.terms.what} {why}" + (f": {self._why}" if self._why else "")
        return LockLost(self._why.status if self._why else 0, local("lease_over", detail))


def not_held(terms: Terms) -> LockLost:
    return LockLost(0, local("not_held", f"the lock {terms.what} is not held"))
