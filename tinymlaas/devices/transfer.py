"""Transfers an update package to a device, by push or pull, and resumes interrupted transfers.

Our agent reports how much of a package it has, and accepts the rest (`agent/resume.h`). Any other
LwM2M client can only continue a transfer that it still has open, as after a restart of the server.
"""

from __future__ import annotations

import asyncio
import contextlib
import struct
import time
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from aiocoap import Code

from tinymlaas.devices import facts
from tinymlaas.devices.downloads import Offer
from tinymlaas.devices.lwm2m import TEXT, CoapError, Position, Server
from tinymlaas.devices.packages import OPAQUE, Package
from tinymlaas.devices.registry import Device
from tinymlaas.system.observability.logs import get_logger

# objects 5 and 9 number these states alike
IDLE = 0
DOWNLOADING = 1
# Resources of our own object: the unfinished packages, and one that takes a delta as plain bytes.
_UNFINISHED = f"{facts.MODULE}/0/31"
_OPAQUE_DELTA = f"{facts.MODULE}/0/40"
# One entry of the unfinished packages: the bytes received, and their CRC-32.
_HELD = struct.Struct("<II")
_NO_PUSH = (Code.NOT_FOUND, Code.METHOD_NOT_ALLOWED, Code.NOT_IMPLEMENTED)
_FIRST_POLL_SECONDS = 2.0
_MAX_POLL_SECONDS = 30.0
_BEGIN_SECONDS = 10.0
_SILENT_SECONDS = 120.0  # a client repeats a request for up to 93 s (RFC 7252, 4.8.2)
# Saving a push's position is a write to the store, so it is done at most this often in one push,
# and with these seconds in between.
_MAX_SAVES = 8
_NOTE_SECONDS = 2.0
_log = get_logger(__name__)


class TransferInterrupted(Exception):
    """A package has not arrived, or the device has dropped it; the text is the reason."""


@dataclass(frozen=True)
class PackageResources:
    """The resources of LwM2M object 5 (firmware) or 9 (software) that receive a package.

    `package` is the path that a push writes to, and `uri` the path that takes a download's URI.
    `index` is the object's entry in the agent's list of unfinished packages. `state` returns IDLE
    or DOWNLOADING, or None once a download has succeeded or failed. `reset` makes the device
    discard what it has received.
    """

    package: str
    uri: str
    index: int
    state: Callable[[], Awaitable[int | None]]
    reset: Callable[[], Awaitable[None]]


@dataclass(frozen=True)
class PartialPackage:
    """The length and CRC-32 of what a device holds of an unfinished package."""

    count: int = 0
    crc: int = 0

    def bytes_of(self, package: Package) -> int:
        """Return how many bytes of `package` need not be sent again."""
        start = memoryview(package.data)[: self.count]
        return self.count if self.count < len(package.data) and zlib.crc32(start) == self.crc else 0


@dataclass
class Transfer:
    """Sends one device its package, in as many attempts as needed.

    Attributes:
        server: The LwM2M server that talks to the device.
        device: The receiver.
        progress: Is called whenever bytes arrive.
        inherited: Whether a previous server process began the transfer.
        pushed: The last position that the previous server stored.
        note: Stores the current position for the next server.
        gains: The number of attempts that resumed at a higher offset than any before. They do not
            count towards the retry limit.
    """

    server: Server
    device: Device
    progress: Callable[[], None]
    inherited: bool = False
    pushed: Position | None = None
    note: Callable[[Position], None] = lambda _: None
    gains: int = field(default=0, init=False)
    _furthest: int = field(default=0, init=False)

    async def read_partial(self, index: int) -> PartialPackage:
        """Ask the device how much it has of an unfinished package (see `PackageResources.index`).

        The result is empty if the device cannot tell. Raises NoAnswer.
        """
        if self.device.has(facts.MODULE):
            with contextlib.suppress(CoapError, struct.error):  # earlier agents lack the resource
                payload = await self.server.read_opaque(self.device, _UNFINISHED)
                return PartialPackage(*_HELD.unpack_from(payload, index * _HELD.size))
        return PartialPackage()

    async def send(self, package: Package, target: PackageResources, *, pull: bool) -> None:
        """Make one attempt to transfer `package`, resuming where possible.

        The device downloads it if `pull` is set or it supports no push. Raises NoAnswer, CoapError
        or TransferInterrupted.
        """
        # The device may still be in the transfer that the previous server began.
        is_open = self.inherited and await target.state() == DOWNLOADING
        self.inherited = False
        if is_open and pull:
            return await self._offer_download(package, target, None)
        partial_package = await self.read_partial(target.index)
        count = partial_package.bytes_of(package)
        start = self.pushed if is_open and not partial_package.count else None
        if start and start[0] >= len(package.data):  # a full image's position, but this is a delta
            start = None
        if count or start:
            self._log_resume(start[0] if start else count, package)
        else:
            await target.reset()
        if pull or not await self._push(package, target, count, start):
            await self._offer_download(package, target, count)
        return None

    def _log_resume(self, offset: int, package: Package) -> None:
        name = self.device.facts.name
        total = len(package.data)
        _log.info("a transfer goes on", device=name, offset=offset, bytes=total)
        if offset > self._furthest:
            self._furthest = offset
            self.gains = self.gains + 1

    async def _push(
        self, package: Package, target: PackageResources, offset: int, start: Position | None
    ) -> bool:
        """Write the package from byte `offset` on; False if the device supports no push.

        `start` is the position in a block-wise write that a previous server left open. A position
        is the bytes acknowledged, and CoAP's exponent for the size of a block.
        """
        data = package.resume_payload(offset)
        began = start is not None
        noted, noted_at = start[0] if start else 0, time.monotonic()

        def advanced(position: Position) -> None:
            nonlocal began, noted, noted_at
            self.progress()
            began, now = True, time.monotonic()
            due = position[0] - noted >= len(data) / _MAX_SAVES and now - noted_at >= _NOTE_SECONDS
            if due and not offset and position[0] < len(data):
                noted = position[0]
                noted_at = now
                self.note(position)

        try:
            kind = package.content_format
            await self.server.write(self.device, target.package, data, kind, advanced, start)
        except CoapError as refusal:
            # Zephyr's engine refuses any content format that it does not know.
            if package.is_delta and refusal.code == Code.UNSUPPORTED_CONTENT_FORMAT:
                await self.server.write(self.device, _OPAQUE_DELTA, data, OPAQUE, advanced)
                return True
            # After a restart Zephyr answers 4.04 to the next block, although it takes a push.
            if began or refusal.code not in _NO_PUSH or package.is_delta:
                raise
            return False
        return True

    async def _offer_download(
        self, package: Package, target: PackageResources, offset: int | None
    ) -> None:
        """Have the device download the package from byte `offset` on.

        If `offset` is None, the device is already downloading and is not sent a URI.
        """
        peer = await self.server.wait_until_awake(self.device)
        with self.server.downloads.offer_package(self.device.facts.name, peer, package) as offer:
            if offset is not None:
                await self.server.put(self.device, target.uri, offer.uri(offset).encode(), TEXT)
            await self._await_download(offer, target)
            if offset is None and not offer.whole.is_set():  # it may have fetched another package
                raise TransferInterrupted("it has not gone on with its download")

    async def _await_download(self, offer: Offer, target: PackageResources) -> None:
        """Wait for a download. The device is asked about it only while it fetches nothing."""
        fetched = 0
        seconds = _FIRST_POLL_SECONDS
        silent = 0.0
        while True:
            if offer.whole.is_set():  # the last block may have been lost
                await self.device.wait_for_registration(seconds)
            else:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(offer.whole.wait(), seconds)
            silent += seconds  # not by the clock, since a device does not fetch while it sleeps
            if offer.fetched > fetched:
                fetched = offer.fetched
                seconds = _FIRST_POLL_SECONDS
                silent = 0.0
                self.progress()
                if not offer.whole.is_set():
                    continue
            state = await target.state()
            if state is None:
                return
            if offer.fetched > fetched:
                continue
            if reason := _download_failure_reason(state, fetched, silent):
                if offer.whole.is_set():  # its state will tell what has become of the package
                    return
                raise TransferInterrupted(reason)
            seconds = min(2 * seconds, _MAX_POLL_SECONDS)


def _download_failure_reason(state: int, fetched: int, silent: float) -> str:
    """Return why a download counts as failed, or an empty string if it may still finish.

    `silent` is the number of seconds since the device last requested a block.
    """
    if state == IDLE and fetched:
        return "it dropped its download, as at a restart"
    if state == IDLE and silent > _BEGIN_SECONDS:
        return "it took the package's URI, but did not begin to download"
    if silent > _SILENT_SECONDS and fetched:
        return "it stopped fetching the package"
    if silent > _SILENT_SECONDS:
        return "it says that it downloads, but fetches nothing: check --address, or restart it"
    return ""
