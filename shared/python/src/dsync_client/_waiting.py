"""Asking for a lock, waiting in line, and leaving the line."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Optional

from . import _terms
from ._clock import POLL, now
from ._errors import Error, LockLost, NotAcquired, amended, is_gone, local
from ._grant import Grant
from ._holder import holders_in
from ._lease import in_background
from ._request import Request, get, post
from ._retry import Limits, brief
from ._terms import Terms

if TYPE_CHECKING:
    from ._client import Client

#: The nodes end a wait. If they are this much later than the caller's clock, the caller leaves by itself.
OVERDUE = 1.0
#: So often in a row a request is made anew that has ended at once, or after the end of the wait.
AGAIN = 2
#: For so long the nodes know a request again, less the time of a call.
KNOWN = 500.0


class Waiting:
    """One acquisition. Whatever ends it without a grant for the caller must be followed by `withdraw`."""

    def __init__(self, client: Client, terms: Terms, owner: str, id: Optional[str], is_cancelled: Callable[[], bool]) -> None:
        self._client, self._terms, self._owner, self._id = client, terms, owner, id
        self._is_cancelled = is_cancelled
        # A request that may have a place in line or a grant, and its session once that is known.
        self._request: Optional[Request] = None
        self._session: Optional[str] = None
        #: Whether the nodes have heard of every withdrawal.
        self.is_clean = True

    def wait(self, wait: float) -> Grant:
        until, again = now() + wait, AGAIN
        while True:
            begun = now()
            try:
                return self._ask(until)
            except NotAcquired as refused:
                # One request waits for a day at most.
                if refused.code != "timeout" or until - now() < OVERDUE:
                    raise self._with_holders(refused) from None
            except Error as error:
                if not is_gone(error) or error.code == "request_id_reused":
                    raise
                again = AGAIN if begun + POLL < now() < until else again - 1
                if again < 0:
                    raise LockLost(error.status, error.problem) from None
                # The place has ended, in an outage or a pause. Of several names, others may still be held.
                self.withdraw()

    def withdraw(self, at_once: bool = True) -> None:
        """Leaves the line, or gives back what was granted. If no node answers at once, that goes on in the background."""
        request, session, self._request, self._session = self._request, self._session, None, None
        if request is None or (at_once and self._cancel(request, session, brief(self._client.timeout))):
            return
        self.is_clean, self._id = False, None
        in_background("withdrawal", lambda: self._cancel(request, session, Limits(min(self._terms.ttl, KNOWN), persist=True)))

    def _ask(self, until: float) -> Grant:
        client, sent = self._client, now()
        self._request = self._terms.acquire(self._owner, max(0.0, until - sent), self._id)
        try:
            document = client._call(self._request)
        except Error as error:
            if error.outcome == "none" or isinstance(error, NotAcquired):
                self._request = None
            raise
        self._session = _first(document)["session"]
        waited = "poll_within_ms" in document
        while "poll_within_ms" in document:
            if self._is_cancelled():
                raise NotAcquired(0, local("cancelled", f"the wait for {self._terms.what} was cancelled"))
            if now() > until + OVERDUE:
                raise NotAcquired(423, local("timeout", f"{self._terms.what} was not granted in time"))
            sent = now()
            document = self._poll(document, until)
        grant = Grant(client, self._terms, document, sent)
        if waited or grant.lease.is_short:
            # With this the asked lease begins: the nodes now know that the caller is alive.
            grant.renew(at_least=client.timeout)
        return grant

    def _poll(self, ticket: dict[str, Any], until: float) -> dict[str, Any]:
        request, attempt = _terms.poll(ticket["session"], ticket["poll_within_ms"] / 1000, until - now())
        try:
            document = self._client._call(request, Limits(self._client.timeout, attempt, persist=True))
        except Error as error:
            if (error.status == 410 and is_gone(error)) or isinstance(error, NotAcquired):
                self._request = self._session = None
            raise
        names = {one["name"] for one in document.get("items", [document]) if "name" in one}
        if _first(document)["owner"] != self._owner or (names and names != set(self._terms.names)):
            # A cluster that has replaced the first one may have given this number to somebody else.
            self._request = self._session = None
            raise Error(410, local("session_expired", f"the ticket for {self._terms.what} is of another cluster"))
        return document

    def _cancel(self, request: Request, session: Optional[str], limits: Limits) -> bool:
        try:
            # Under its key, the request finds what became of it.
            session = session or _first(self._client._call(request, limits))["session"]
            self._client._call(post("lock/cancel", session), limits)
        except Error as error:
            return not error.retryable
        return True

    def _with_holders(self, refused: NotAcquired) -> Error:
        """A refusal is final, whatever became of earlier attempts. That of a ticket names neither lock nor holders."""
        if refused.status != 423:
            return amended(refused, outcome="none")
        holders, detail = list(refused.problem.get("holders", ())), refused.problem.get("detail")
        if refused.code == "timeout":
            with contextlib.suppress(Error):
                holders = holders or [holder for name in self._terms.names for holder in self._holders(name)]
            who = [one.owner + (f" ({one.note})" if one.note else "") for one in holders_in({"holders": holders})[:3]]
            detail = f"{self._terms.what} was not granted in time" + (f": it is held by {', '.join(who)}" if who else "")
        # The hint is for callers by HTTP.
        return amended(refused, outcome="none", holders=holders, detail=detail, hint=None)

    def _holders(self, name: str) -> list[Any]:
        try:
            return list(self._client._call(get("lock/show", name), Limits(min(1.0, self._client.timeout)))["holders"])
        except Error as error:
            if error.retryable:
                raise
            return []


def _first(document: dict[str, Any]) -> dict[str, Any]:
    """A ticket, a grant, or the first of several."""
    first: dict[str, Any] = document.get("items", [document])[0]
    return first
