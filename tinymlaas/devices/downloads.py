"""Serves packages to devices that fetch them by a URI, in blocks (RFC 7959, section 2.4)."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hmac
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from aiocoap import Code, Message, error

from tinymlaas.devices.packages import OPAQUE, Package
from tinymlaas.devices.transport import Peer

FOLDER = "p"
# CoAP's size exponent (SZX): a block has 16 << SZX bytes.
_MAX_BLOCK_SZX = 6
_NAME = re.compile(r"([^.]*)(?:\.([0-9]{1,9}))?")  # token[.number of bytes the device has]
_RESTART_GRACE_SECONDS = 30.0
_POLL_SECONDS = 0.25


@dataclass
class Offer:
    """An update package that a device may download from the URI `base`.

    The device has requested its first `fetched` bytes so far, and `whole` is set once it has asked
    for the last block. A `secure` offer is served only over DTLS.
    """

    base: str
    package: Package
    secure: bool
    fetched: int = 0
    whole: asyncio.Event = field(default_factory=asyncio.Event)

    def uri(self, resume_offset: int) -> str:
        """Return the URI for a device that holds the first `resume_offset` bytes already."""
        return f"{self.base}.{resume_offset}" if resume_offset else self.base


class Downloads:
    """Serves each package at a URI of its own, for as long as its update lasts.

    The URI is derived from the package and the device, so it is the same after a restart. Over DTLS
    the device's key keeps it secret. Over plain CoAP, anyone who knows the device's name and the
    package's digest can compute it.
    """

    def __init__(self) -> None:
        """Start with no update packages available for download."""
        self._offers: dict[str, Offer] = {}
        self._grace_until = 0.0

    def begin_restart_grace_period(self) -> None:
        """Note a server restart: for 30 s, downloads in progress wait for their offer to return."""
        self._grace_until = time.monotonic() + _RESTART_GRACE_SECONDS

    @contextlib.contextmanager
    def offer_package(self, name: str, peer: Peer, package: Package) -> Iterator[Offer]:
        """Offer a package to the device `name` over its own transport, DTLS or plain CoAP."""
        digest = hmac.digest(peer.key + name.encode(), package.digest, "sha256")
        token = base64.urlsafe_b64encode(digest[:12]).decode()
        offer = Offer(f"{peer.server_uri}/{FOLDER}/{token}", package, peer.identity is not None)
        self._offers[token] = offer
        try:
            yield offer
        finally:
            if self._offers.get(token) is offer:
                del self._offers[token]

    async def serve_block(self, name: str, request: Message) -> Message:
        """Answer a device's request for one block of an update package. Raises aiocoap's errors."""
        # The Block2 option holds the block's number, whether more follow, and the size exponent.
        number, _, size_exponent = request.opt.block2 or (0, False, _MAX_BLOCK_SZX)
        name_match = _NAME.fullmatch(name)
        token, resume_offset = (name_match[1], int(name_match[2] or 0)) if name_match else ("", 0)
        # Clients abort a download on any error, so after a restart wait for the offer to return.
        while number and token not in self._offers and time.monotonic() < self._grace_until:
            await asyncio.sleep(_POLL_SECONDS)
        offer = self._offers.get(token)
        if offer is None or (offer.secure and request.remote.identity is None):
            raise error.NotFound("no package is on offer at this URI")
        package = offer.package
        start = number << size_exponent + 4
        total = package.resume_payload_size(resume_offset)
        if size_exponent > _MAX_BLOCK_SZX or start >= total or resume_offset >= len(package.data):
            raise error.BadRequest("the package has no such block")
        # The transport may need smaller blocks. The same offset then has another block number.
        size_exponent = min(size_exponent, request.remote.maximum_block_size_exp)
        number = start >> size_exponent + 4
        end = start + (16 << size_exponent)
        offer.fetched = max(offer.fetched, resume_offset + end)
        if end >= total:
            offer.whole.set()
        return Message(
            code=Code.CONTENT,
            payload=package.resume_payload(resume_offset, start, end),
            content_format=OPAQUE,
            etag=package.digest[:4],  # lets a resuming client check that the package is the same
            block2=(number, end < total, size_exponent),
            size2=None if number else total,
        )
