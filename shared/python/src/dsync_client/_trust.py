"""By what the certificates of the nodes are verified."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
import os
import re
import ssl
from collections.abc import Callable, Iterator
from typing import Any, Optional, Union

from ._settings import Address

#: The name of a file.
File = Union[str, "os.PathLike[str]"]

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_FINGERPRINT = re.compile(r"sha256:[A-Za-z0-9_-]{43}")


class Trust:
    """The authorities in a file, those with certain fingerprints, or else those of the system."""

    def __init__(self, ca: Optional[File], authority: Optional[str]) -> None:
        self._fingerprints = {one.strip() for one in authority.split(",")} if authority and ca is None else set()
        if not all(_FINGERPRINT.fullmatch(one) for one in self._fingerprints):
            raise ValueError("an authority is sha256: followed by 43 characters, as `dsctl context export` prints it")
        # Loading those of the system takes long, so it waits for the first connection that needs them.
        self._context: Optional[ssl.SSLContext] = None if ca is None else _of_file(os.fspath(ca))

    def context(self, node: Address, connect: Callable[[ssl.SSLContext], http.client.HTTPConnection]) -> ssl.SSLContext:
        """The context for a connection to this node. `connect` makes one, in case that the node has to be asked first."""
        context = self._context
        if context is None:
            context = self._context = self._fetch(node, connect) if self._fingerprints else ssl.create_default_context()
        return context

    def failed(self) -> None:
        """A node was not trusted. While the secret is changed, it may have another of the authorities."""
        if self._fingerprints:
            self._context = None

    def _fetch(self, node: Address, connect: Callable[[ssl.SSLContext], http.client.HTTPConnection]) -> ssl.SSLContext:
        """The fingerprints are those of the authority for dsync's own protocol, and HTTP has another. So a node is asked
        twice, without the token: unverified for the first authority, and verified by that one for both."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        known = [pem for pem in _certificates(node, connect(context))[0] if _fingerprint(pem) in self._fingerprints]
        if known:
            context = ssl.create_default_context(cadata="\n".join(known))
            context.check_hostname = False
            context.set_alpn_protocols(["dsync/1"])
            every, names = _certificates(node, connect(context))
            # Instead of a host, that certificate names its cluster, by the start of the fingerprint.
            clusters = tuple(f"dsync://{one.removeprefix('sha256:')[:16]}/" for one in self._fingerprints)
            if every and any(name.startswith(clusters) for name in names):
                return ssl.create_default_context(cadata="\n".join(every))
        raise ssl.SSLCertVerificationError(1, "it has none of the given authorities; for a CA of your own, give ca=")


def _certificates(node: Address, connection: http.client.HTTPConnection) -> tuple[list[str], list[str]]:
    """The authorities that a node lists, and the URIs in its own certificate if that was verified."""
    with contextlib.closing(connection):
        connection.request("GET", node.prefix + "/v1/node/ca")
        peer: Any = connection.sock.getpeercert() if isinstance(connection.sock, ssl.SSLSocket) else {}
        response = connection.getresponse()
        text = response.read(1 << 16).decode("ascii", errors="replace")
    if response.status >= 500:
        raise ConnectionError(f"status {response.status}")
    return _PEM.findall(text), [name for kind, name in peer.get("subjectAltName", ()) if kind == "URI"]


def _of_file(name: str) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=name)
    except ssl.SSLError as error:
        raise ValueError(f"ca: {name} contains no certificate; `dsctl ca` prints them") from error
    except OSError as error:
        raise OSError(error.errno, error.strerror, name) from None


def _fingerprint(pem: str) -> Optional[str]:
    """The hash of the public key of a certificate (RFC 5280, 4.1)."""
    try:
        _, certificate = next(_elements(ssl.PEM_cert_to_DER_cert(pem)))
        _, signed = next(_elements(certificate))
        fields = [whole for whole, _ in _elements(signed)]
        # The version, which is optional, then serial number, algorithm, issuer, validity and subject.
        key = fields[6 if fields[0][0] == 0xA0 else 5]
    except (IndexError, StopIteration, ValueError):
        return None
    return "sha256:" + base64.urlsafe_b64encode(hashlib.sha256(key).digest()).decode().rstrip("=")


def _elements(der: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Each element of a DER sequence, and its content."""
    while der:
        start, length = 2, der[1]
        if length == 0x80:
            raise ValueError("DER has no indefinite length")
        if length > 0x80:
            start += length - 0x80
            length = int.from_bytes(der[2:start], "big")
        yield der[: start + length], der[start : start + length]
        der = der[start + length :]
