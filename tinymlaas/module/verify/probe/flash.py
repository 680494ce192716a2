"""Puts an image into free sectors of a board's flash for one run, and erases them again.

An image is a compiled module as one block, whose header begins with a signature.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence

from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.errors import VerificationError
from tinymlaas.module import image
from tinymlaas.module.verify.probe.errors import BoardError, BoardNeedsReset, BoardUnavailable
from tinymlaas.module.verify.probe.free_flash import FreeFlash
from tinymlaas.module.verify.probe.placement import address_ranges, round_up
from tinymlaas.module.verify.probe.remote import Disconnected, GdbClient, GdbError
from tinymlaas.module.verify.probe.servers import DebugServer, pyocd_erase_mode

# It stands in place of the signature, so that an image that a lost run has left can be recognised.
_MARK = b"tinymlaas: a temporary image, which may be erased".ljust(image.SIGNATURE_BYTES, b"\0")
_SIZE_AT = 72  # the offset of the header's field `bytes`, which is the image's length
_WRITE_UNIT = 256  # a multiple of what any flash with ECC programs at once
_MAX_LISTED_CHANGES = 8
_START_SECONDS = 1.0  # for the firmware to set its clock, wait states and caches


def mark_image_temporary(data: bytes) -> bytes:
    """Mark a module image as temporary by replacing its signature, before it is flashed."""
    return _MARK + data[len(_MARK) :]


def list_flash_sectors(memory_map: str, target: CapabilityClass) -> list[range]:
    """Return the sectors of a server's memory map that lie in the board's flash, lowest first.

    Servers also list option bytes and one-time programmable memory as flash, and these look erased.
    """
    allowed = address_ranges(target, MemoryKind.FLASH)
    sectors: list[range] = []
    for head, body in re.findall(r"<memory\s([^>]*[^/])>(.*?)</memory>", memory_map, re.DOTALL):
        attributes = dict(re.findall(r'(\w+)="([^"]*)"', head))
        block = re.search(r'name="blocksize"\s*>\s*(\w+)', body)
        if attributes.get("type") != "flash" or block is None:
            continue
        with contextlib.suppress(KeyError, ValueError):
            start = int(attributes["start"], 0)
            size = int(block[1], 0)
            starts = range(start, start + int(attributes["length"], 0), size)
            sectors += (
                range(address, address + size)
                for address in starts
                if any(address in region and address + size <= region.stop for region in allowed)
            )
    return sorted(sectors, key=lambda sector: sector.start)


class Flash:
    """The flash of a board behind pyOCD or OpenOCD."""

    def __init__(
        self,
        remote: GdbClient,
        server: DebugServer | None,
        target: CapabilityClass,
        erased: bytes | None,
        free: FreeFlash,
        warn: Callable[[str], None],
    ) -> None:
        """Read the board's flash sectors from the debug server's memory map.

        `erased` is as in `ChipTraits`. `warn` is told if other sectors change during a run.

        Raises:
            BoardUnavailable: the server cannot program this flash.
        """
        # Other servers are refused because the commands to erase and reset are not standard.
        if server is None:
            raise BoardUnavailable(
                "--flash needs pyOCD or OpenOCD as the debug server, so nothing was written: use "
                "one of these, or leave --flash out to run from RAM"
            )
        if erased is None:
            raise BoardUnavailable(
                "this chip's erased flash cannot be read, so free sectors cannot be found, and "
                "nothing was written: leave --flash out to run from RAM"
            )
        self._remote = remote
        self._server = server
        self._erased = erased
        self._free = free
        self._warn = warn
        self._sectors = list_flash_sectors(remote.fetch_xml("memory-map"), target)
        if not self._sectors:
            raise BoardUnavailable(
                f"{server} does not know this chip's flash, so nothing was written: name the chip "
                "with --probe-target, or leave --flash out to run from RAM"
            )
        if (
            server is DebugServer.PYOCD
        ):  # one that the user has started may be set to erase the chip
            remote.monitor("set option chip_erase=sector")
            if pyocd_erase_mode(remote) != "sector":
                raise BoardUnavailable("pyOCD would erase the whole chip: start it with -e sector")
        self.remarks: list[str] = []  # notes for the user

    @contextlib.contextmanager
    def flash_temporarily(self, data: bytes) -> Iterator[int]:
        """Flash the module image `data` for the duration of the context, and yield its address.

        The firmware is restarted after programming.

        Raises:
            WrongBoard: too little of the flash is free.
            BoardError: it cannot be programmed or erased.
        """
        padded = data.ljust(round_up(len(data), _WRITE_UNIT), self._erased)
        self._erase_stale_images()
        before = self._hash_sectors()
        blank = {size: _hash(self._erased * size) for size in set(map(len, self._sectors))}
        erased = {sector for sector, digest in before.items() if digest == blank[len(sector)]}
        sectors = self._free.choose_sectors(self._sectors, erased, len(padded))
        start = sectors[0].start
        try:
            try:
                with self._remote.suspend_cancellation():
                    self._remote.erase_flash(start, sectors[-1].stop - start)
                    self._remote.write_flash(start, padded)
                    self._remote.finish_flash()
                    self._remote.monitor("reset halt")  # programming has used the firmware's RAM
            except GdbError as error:
                raise BoardError(
                    f"{self._server} cannot program the flash at {start:#x} ({error}): check that "
                    "these sectors are not write-protected, or run from RAM"
                ) from None
            self._remote.run(_START_SECONDS)
            yield start
        finally:
            self._erase(sectors)
            self._report_changes(before)

    def _hash_sectors(self) -> dict[range, bytes | None]:
        """Return a digest of each sector's content; None for one that cannot be read."""
        digests: dict[range, bytes | None] = dict.fromkeys(self._sectors)
        for sector in self._sectors:
            with contextlib.suppress(GdbError):
                digests[sector] = _hash(self._remote.read(sector.start, len(sector)))
        return digests

    def _report_changes(self, before: Mapping[range, bytes | None]) -> None:
        """Warn of the sectors whose digests are no longer those from `before` the run."""
        with self._remote.suspend_cancellation():
            after = self._hash_sectors()
        changed = [
            f"{sector.start:#x}" for sector in self._sectors if after[sector] != before[sector]
        ]
        if changed:
            unlisted_count = len(changed) - _MAX_LISTED_CHANGES
            address_list = ", ".join(
                changed[:_MAX_LISTED_CHANGES]
            ) + f" and {unlisted_count:,} more" * (unlisted_count > 0)
            self._warn(
                f"the flash has changed during the run, in the sectors at {address_list}. Unless "
                "the firmware writes there whenever it starts, check its settings, and name unused "
                "sectors with --flash-range"
            )

    def _erase_stale_images(self) -> None:
        """Erase the images that interrupted runs have left behind."""
        for sector in self._sectors:
            if stale_sectors := self._stale_image_sectors(sector):
                self._erase(stale_sectors)
                self.remarks.append(
                    f"erased an image that an earlier run left at {sector.start:#x}"
                )

    def _is_erased(self, span: range) -> bool:
        try:  # most sectors that are in use show it in their first bytes
            return all(
                self._remote.read(span.start, size) == self._erased * size
                for size in (min(len(span), 64), len(span))
            )
        except GdbError:
            return False

    def _stale_image_sectors(self, first: range) -> list[range]:
        """Return the flash sectors from `first` on, if they hold only a stale temporary image."""
        with contextlib.suppress(GdbError, VerificationError):
            head = self._remote.read(first.start, _SIZE_AT + 4)
            end = first.start + struct.unpack_from("<I", head, _SIZE_AT)[0]
            if head.startswith(_MARK) and first.start < end <= self._sectors[-1].stop:
                # This raises unless the image is complete.
                image.decode(self._remote.read(first.start, end - first.start))
                sectors = [sector for sector in self._sectors if first.start <= sector.start < end]
                if self._is_erased(range(end, sectors[-1].stop)):
                    return sectors
        return []

    def _erase(self, sectors: Sequence[range]) -> None:
        """Erase these flash `sectors`, and leave the core reset and halted."""
        span = range(sectors[0].start, sectors[-1].stop)
        advice = (
            f"an image may remain in the unused flash from {span.start:#x} to {span.stop:#x}. The "
            "next run with --flash erases it only if it is complete, so otherwise erase these "
            "sectors with your flashing tool"
        )
        try:
            with self._remote.suspend_cancellation():
                with contextlib.suppress(GdbError):  # reading back decides
                    if self._server is DebugServer.PYOCD:  # it answers vFlashErase and does nothing
                        self._remote.monitor(f"erase {span.start:#x} {len(sectors)}")
                    else:  # it erases at once; 0.12 crashes on vFlashDone with nothing to write
                        self._remote.erase_flash(span.start, len(span))
                self._remote.monitor("reset halt")
                erased = self._is_erased(span)
        except Disconnected as error:
            raise BoardNeedsReset(
                f"the debug server was lost during a run from flash ({error}): reset the board",
                advice,
            ) from None
        if not erased:
            raise BoardError(
                f"{self._server} has failed to erase the borrowed flash after the run", advice
            )


def _hash(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()
