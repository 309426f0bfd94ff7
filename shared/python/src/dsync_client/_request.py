"""Requests and answers as values. Nothing here does I/O."""

from __future__ import annotations

import http.client
import json
import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, Optional, Union
from urllib.parse import quote, urlencode

from ._errors import Error

#: What can be stored. Text is stored as UTF-8.
Payload = Union[str, bytes, bytearray, memoryview]

#: A node with one of these answers cannot serve now, and another one may.
AWAY = (502, 503, 504)


@dataclass(frozen=True)
class Request:
    method: str
    #: As it is sent, with percent signs.
    path: str
    #: Those that are None are not sent.
    parameters: Mapping[str, Any] = field(default_factory=dict)
    body: Optional[bytes] = None
    headers: Mapping[str, str] = field(default_factory=dict)
    #: The identity of the request over all attempts.
    key: Optional[str] = None
    #: The answer may come this much later than that of others.
    wait: float = 0
    #: The parameters go in the body, which has room for long ones.
    as_json: bool = False
    #: Parameters that are left out for nodes that do not know them.
    optional: tuple[str, ...] = ()

    @property
    def route(self) -> tuple[str, str]:
        """Its noun and its verb."""
        noun, verb = (self.path.split("/") + [""] * 4)[2:4]
        return noun, verb

    def without(self, *names: str) -> Request:
        return replace(self, parameters={name: value for name, value in self.parameters.items() if name not in names})

    def encode(self) -> tuple[str, Optional[bytes], dict[str, str]]:
        """The target, the body and the headers."""
        given, headers = present(self.parameters), dict(self.headers)
        if self.key:
            headers["Idempotency-Key"] = self.key
        if self.as_json:
            return self.path, to_json(given), {**headers, "Content-Type": "application/json"}
        words = {name: str(value).lower() if isinstance(value, bool) else value for name, value in given.items()}
        return self.path + ("?" + urlencode(words, doseq=True) if words else ""), self.body, headers


class Answer(NamedTuple):
    """What a node has answered."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def document(self) -> dict[str, Any]:
        """The body as JSON."""
        document: dict[str, Any] = json.loads(self.body)
        return document

    @property
    def problem(self) -> dict[str, Any]:
        """What an error says. That of a proxy is made to look like that of a node."""
        document = _object(self.body)
        if document is not None and "outcome" in document:
            return document
        text = " ".join(self.body[:200].decode(errors="replace").split())
        outcome = "none" if self.status < 500 else "unknown"
        return {"detail": f"status {self.status}: {text}", "retryable": self.status in AWAY, "outcome": outcome}


def document_of(answer: Answer) -> dict[str, Any]:
    """The document of a successful answer."""
    document = _object(answer.body)
    if document is None:
        raise unexpected(answer)
    return document


def unexpected(answer: Answer) -> Error:
    return Error(answer.status, {"code": "unexpected", "detail": f"this is not the answer of a node: {answer.body[:80]!r}"})


def path(route: str, name: Optional[str] = None) -> str:
    """The path of a route. Proxies fold `//` and `..`, so a name is sent as one segment, and never as dots alone."""
    if name is None:
        return f"/v1/{route}"
    segment = quote(text_of(name), safe="")
    return f"/v1/{route}/{segment if segment.strip('.') else segment.replace('.', '%2E')}"


def get(route: str, name: Optional[str] = None, /, **parameters: Any) -> Request:
    return Request("GET", path(route, name), parameters)


def post(route: str, name: Optional[str] = None, /, **parameters: Any) -> Request:
    """A request with a new identity."""
    return Request("POST", path(route, name), parameters, key=new_id(), as_json=True)


def new_id() -> str:
    return uuid.uuid4().hex


def present(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def to_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def text_of(name: object) -> str:
    """A name as text: numbers and UUIDs are common as names."""
    return name.decode() if isinstance(name, bytes) else f"{name}"


def texts_of(given: Union[str, Iterable[str]]) -> list[str]:
    """One name or several: a `str` is one, not its characters."""
    if isinstance(given, (str, bytes)) or not isinstance(given, Iterable):
        return [text_of(given)]
    return [text_of(one) for one in given]


def printable(text: str) -> str:
    """Text that UTF-8 can encode: file names and messages of the system may contain lone surrogates."""
    return text.encode(errors="backslashreplace").decode()


def encoded(payload: Payload) -> bytes:
    if not isinstance(payload, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"text or bytes are stored, not {type(payload).__name__}: json.dumps makes text")
    return payload.encode() if isinstance(payload, str) else bytes(payload)


def _object(body: bytes) -> Optional[dict[str, Any]]:
    try:
        document = json.loads(body)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None
