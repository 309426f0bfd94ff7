"""By what the certificates of the nodes are verified."""

from __future__ import annotations

import base64
import hashlib
import http.client
import os
import re
import ssl
from collections.abc import Callable, Iterator
from typing import Optional, Union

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
        """Asks a node for the certificates. Nothing secret is sent, and only one with a known key is believed."""
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        connection = connect(unverified)
        try:
            connection.request("GET", node.prefix + "/v1/node/ca")
            response = connection.getresponse()
            text = response.read(1 << 16).decode("ascii", errors="replace")
        finally:
            connection.close()
        if response.status >= 500:
            raise ConnectionError(f"status {response.status}")
        known = [pem for pem in _PEM.findall(text) if _fingerprint(pem) in self._fingerprints]
        if not known:
            raise ssl.SSLCertVerificationError(1, "it has none of the given authorities; for a CA of your own, give ca=")
        return ssl.create_default_context(cadata="\n".join(known))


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
