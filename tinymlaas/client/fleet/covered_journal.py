"""Warns of a firmware file that would overwrite the journal of the devices' agent.

The *journal* is two flash pages in which the update agent records which module runs. On some boards
it lies between the firmware's vector table and its code, so a plain binary spans it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from tinymlaas.client.fleet import firmware_containers
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.quoting import command_line
from tinymlaas.devices import flash_layout
from tinymlaas.targets import catalog

_MAX_BOARDS = 200
# This is how a firmware that is not encrypted begins:
# a stack pointer in RAM or CCM and a Thumb address in flash, or the magic of MCUboot's image.h.
_PLAIN_START = re.compile(rb"...[\x10\x20]...\x08|\x3d\xb8\xf3\x96", re.DOTALL)


def warn_of_covered_journal(firmware: bytes, boards: Iterable[str]) -> list[str]:
    """Return a warning if the `firmware` spans the default journal of one of the `boards`."""
    names = sorted({name for name in boards if name})[:_MAX_BOARDS]
    covered = [name for name in names if _covers_journal(firmware, name)]
    if not covered:
        return []
    advice = command_line(["tinymlaas", "agent", "agent", "--board", covered[0], "--bin-safe"])
    return [
        f"on {', '.join(covered[:3])} this file covers the agent's journal, unless your updater "
        "skips it or you have moved it. An earlier agent then runs modules that it has rolled "
        "back, and trusts revoked keys: build the firmware with today's agent and keys, and for "
        f"new devices run: {advice}"
    ]


def _covers_journal(firmware: bytes, board: str) -> bool:
    """Return whether `firmware`, written as one block, would overwrite the `board`'s journal.

    The journal is in the way only if it splits the firmware's flash into two ranges.
    """
    try:
        device = catalog.find_by_name(board).profile
        layout = flash_layout.layout_for_board(device)
        origin = next(region.origin for region in device.memory if region.kind is MemoryKind.FLASH)
        firmware_ranges = flash_layout.find_firmware_room(layout, origin)
        if len(firmware_ranges) == 1 or firmware_containers.unpack_container(firmware) is not None:
            return False
    except TinymlaasError:  # a device may name any board
        return False
    if not _PLAIN_START.match(firmware):  # encryption would hide the gap
        return len(firmware) > len(firmware_ranges[0])
    # Devices do not report their layout, but a firmware that is linked around a journal has a gap.
    start = firmware[: firmware_ranges[1].start - origin + layout.page_bytes]
    return any(fill * (2 * layout.page_bytes) in start for fill in (b"\0", b"\xff"))
