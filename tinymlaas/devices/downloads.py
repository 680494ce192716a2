"""Serves packages to devices that fetch them by a URI, in blocks (RFC 7959, section 2.4)."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Iterator
from dataclasses import dataclass, field

from aiocoap import Code, Message, error

from tinymlaas.devices.transport import Peer

FOLDER = "p"
_LARGEST_BLOCK = 6  # as CoAP writes sizes: 16 << 6 bytes
_OPAQUE = 42


@dataclass
class Offer:
    """A package at `uri`. The device has asked for its first `fetched` bytes."""

    uri: str
    data: bytes
    secure: bool
    fetched: int = 0
    whole: asyncio.Event = field(default_factory=asyncio.Event)


class Downloads:
    """Each package is at a URI that cannot be guessed, for as long as its update lasts."""

    def __init__(self) -> None:
        """Offer nothing yet."""
        self._offers: dict[str, Offer] = {}

    @contextlib.contextmanager
    def offer(self, peer: Peer, data: bytes) -> Iterator[Offer]:
        """Offer `data` by the way that `peer` has come: over DTLS, or plain."""
        token = secrets.token_urlsafe(12)
        uri = f"{peer.server_uri}/{FOLDER}/{token}"
        self._offers[token] = Offer(uri, data, secure=peer.identity is not None)
        try:
            yield self._offers[token]
        finally:
            del self._offers[token]

    def block(self, token: str, request: Message) -> Message:
        """Answer a request for a block. Raises aiocoap's errors."""
        offer = self._offers.get(token)
        if offer is None or (offer.secure and request.remote.identity is None):
            raise error.NotFound("no package is on offer at this URI")
        number, _, size = request.opt.block2 or (0, False, _LARGEST_BLOCK)
        start = number << size + 4
        if size > _LARGEST_BLOCK or start >= len(offer.data):
            raise error.BadRequest("the package has no such block")
        size = min(size, request.remote.maximum_block_size_exp)
        number, end = start >> size + 4, start + (16 << size)
        offer.fetched = max(offer.fetched, end)
        if end >= len(offer.data):
            offer.whole.set()
        return Message(
            code=Code.CONTENT,
            payload=offer.data[start:end],
            content_format=_OPAQUE,
            block2=(number, end < len(offer.data), size),
            size2=None if number else len(offer.data),
        )
