"""Plans, reads and checks the partition table of an ESP32 that takes weights over the air.

The format is that of ESP-IDF's guide "Partition Tables".

The agent's partition holds two *slots*, each for one image of the weights, and a *journal*, which
records which of them runs.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import decode_text
from tinymlaas.module.exports.esp32_memory import MIN_SYSTEM_FLASH_BYTES, ExportTooLarge
from tinymlaas.module.exports.package import render
from tinymlaas.system.inputs import read_input
from tinymlaas.targets.esp32_chips import BOOT_BYTES, FLASH_MEGABYTES

_SECTOR_BYTES = 0x1000
_JOURNAL_BYTES = 0x2000
_PAGE_BYTES = 0x10000  # of the flash's mapping
_CORE_DUMP_BYTES = 0x10000
_FIRST_OFFSET = 0x9000  # behind the table itself
_BASE_APP_BYTES = 0x140000  # as in Arduino's default table: enough for Wi-Fi, TLS and MQTT
_MIN_NETWORK_APP_BYTES = 1 << 20  # assumed: below this, such a firmware may not fit
_BASE_CONSTANT_BYTES = 0x40000  # assumed: the part of that which is mapped as data
_MAX_MEGABYTES = 16  # mapping flash beyond that is an experimental option of ESP-IDF's
_MAX_FILE_BYTES = 1 << 16
_NUMBER = re.compile(r"(0x[0-9a-f]{1,8}|0|[1-9][0-9]{0,9})([km]?)")


@dataclass(frozen=True)
class PartitionTable:
    """An ESP32 partition table with the partition ``tinymlaas``, where the agent stores weights.

    Attributes:
        text: The whole CSV file.
        line: The agent's line of it.
        offset: Where the agent's partition starts.
        size: The bytes of the agent's partition.
        app_sizes: The bytes of each OTA partition, or without any, of the other app partitions.
        end: Where the last partition ends.
    """

    text: str
    line: str
    offset: int
    size: int
    app_sizes: tuple[int, ...]
    end: int

    @property
    def flash_megabytes(self) -> int:
        """The smallest flash size, in megabytes, that holds all partitions."""
        # This rounds the end up to a power of two of megabytes.
        return max(FLASH_MEGABYTES[0], 1 << (self.end - 1 >> 20).bit_length())


@dataclass(frozen=True)
class FlashNeeds:
    """The sizes in bytes that decide whether an ESP32 partition table suits a module and a board.

    Attributes:
        image_bytes: An image of the module's weights.
        module_bytes: The module in a firmware, with its linked weights.
        flash_bytes: The board's flash.
        mapped_bytes: How much flash the core can address as data, if that is limited.
    """

    image_bytes: int
    module_bytes: int
    flash_bytes: int
    mapped_bytes: int | None = None

    @property
    def min_slot_bytes(self) -> int:
        """The smallest flash area, in bytes, that can hold one image of the weights."""
        return _round_up(self.image_bytes, _SECTOR_BYTES)

    @property
    def min_partition_bytes(self) -> int:
        """The smallest partition that holds the journal and both slots."""
        return _JOURNAL_BYTES + 2 * self.min_slot_bytes

    def can_map(self, size: int) -> bool:
        """Return whether a partition of `size` can be mapped beside the firmware's constants."""
        needed = size + self.module_bytes + _BASE_CONSTANT_BYTES
        return self.mapped_bytes is None or needed <= self.mapped_bytes

    def find_obstacle(self, table: PartitionTable) -> str:
        """Return why the module cannot use `table`, or "" if it can."""
        if table.end > self.flash_bytes:
            return (
                f"it is for {table.flash_megabytes} MB of flash, and the board has "
                f"{self.flash_bytes >> 20} MB (--flash-size gives another size)"
            )
        if table.size < (needed := self.min_partition_bytes):
            return f"its partition tinymlaas has {table.size:,} B, and needs {needed:,} B"
        if min(table.app_sizes, default=0) < self.module_bytes + MIN_SYSTEM_FLASH_BYTES:
            return f"an app partition is too small for ESP-IDF and a {self.module_bytes:,} B module"
        if not self.can_map(table.size):
            return "the chip cannot map its partition tinymlaas beside the firmware's constants"
        return ""

    def list_risks(self, table: PartitionTable) -> Iterator[str]:
        """Yield a warning if `table` has a tight app partition, or a misaligned one for weights."""
        if (left := min(table.app_sizes) - self.module_bytes) < _MIN_NETWORK_APP_BYTES:
            yield (
                f"an app partition has only {left:,} B beside the module, which may be too little "
                "for a firmware with Wi-Fi and TLS"
            )
        if table.offset % _PAGE_BYTES:
            yield (
                f"the partition tinymlaas starts at {table.offset:#x}. Move it to a multiple of "
                "64 KiB, or the chip may read stale weights from its cache"
            )


def plan_partitions(needs: FlashNeeds) -> PartitionTable:
    """Return a partition table with room for the firmware and for two images of the weights.

    It has two app partitions if they fit, and else one. Raises ExportTooLarge if nothing fits.
    """
    for apps, slot_bytes, megabytes in _list_layouts(needs):
        size = _round_up(_JOURNAL_BYTES + 2 * slot_bytes, _PAGE_BYTES)
        free = (megabytes << 20) - BOOT_BYTES - size - _CORE_DUMP_BYTES
        app_bytes = free // apps // _PAGE_BYTES * _PAGE_BYTES
        if app_bytes >= _BASE_APP_BYTES + needs.module_bytes and needs.can_map(size):
            offset = BOOT_BYTES + apps * app_bytes
            line = f"tinymlaas, data, undefined, {offset:#x}, {size:#x}, encrypted"
            facts = {
                "megabytes": megabytes,
                "apps": apps,
                "app_bytes": app_bytes,
                "line": line,
                "core_dump": offset + size,
            }
            text = render("esp32-agent/partitions.csv", facts).decode()
            end = offset + size + _CORE_DUMP_BYTES
            return PartitionTable(text, line, offset, size, (app_bytes,) * apps, end)
    lack = f"a firmware and two images of {needs.image_bytes:,} bytes do not fit"
    advice = "quantise the model or make it smaller"
    is_mappable = needs.can_map(_round_up(needs.min_partition_bytes, _PAGE_BYTES))
    if not is_mappable or needs.flash_bytes >> 20 >= _MAX_MEGABYTES:
        raise ExportTooLarge(f"{lack} the flash that the chip can map: {advice}")
    raise ExportTooLarge(
        f"{lack} the board's {needs.flash_bytes >> 20} MB of flash: {advice}, or give --flash-size "
        "if the board has more"
    )


def _list_layouts(needs: FlashNeeds) -> Iterator[tuple[int, int, int]]:
    """Yield the flash layouts to try, best first, as (app partitions, slot bytes, flash MB).

    A slot is the flash area for one image of the weights.

    A table cannot be changed over the air, so slots have room for a model half as large again if
    they can. Devices in the field have the first of these layouts that fits: keep their order.
    """
    max_megabytes = min(needs.flash_bytes >> 20, _MAX_MEGABYTES)
    roomy = _round_up(needs.image_bytes * 3 // 2, _SECTOR_BYTES)
    yield from (
        (2, roomy, megabytes) for megabytes in FLASH_MEGABYTES if megabytes <= max_megabytes
    )
    yield 2, needs.min_slot_bytes, max_megabytes
    yield 1, roomy, max_megabytes
    yield 1, needs.min_slot_bytes, max_megabytes


def read_partitions(path: Path) -> PartitionTable | None:
    """Read an ESP-IDF partitions.csv; return None if it has no partition named ``tinymlaas``.

    Raises UsageError if it is malformed.
    """
    text = decode_text(read_input(path, "partition table", _MAX_FILE_BYTES), any_bytes=True)
    end = _FIRST_OFFSET
    ota_sizes = []
    other_sizes = []
    agent_partition = None
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        # The added commas make missing columns empty.
        name, kind, subtype, offset, size = map(str.strip, f"{line},,,,".split(",")[:5])
        if kind in ("bootloader", "partition_table") and size == "N/A":
            continue
        location = f"{path}, line {number}"
        length = _parse_number(size, location)
        is_app = kind in ("app", "0", "0x00")
        start = _round_up(end, _PAGE_BYTES if is_app else _SECTOR_BYTES)
        start = _parse_number(offset, location) if offset else start
        if start < end and kind not in ("bootloader", "partition_table"):
            raise UsageError(
                f"{location}: the partition {name[:20]!r} overlaps an earlier one, which ends at "
                f"{end:#x}: move it, or shrink the earlier one"
            )
        end = max(end, start + length)
        if name == "tinymlaas":
            agent_partition = (line, start, length)
        elif is_app and subtype.startswith("ota_"):
            ota_sizes.append(length)
        elif is_app and subtype != "test":
            other_sizes.append(length)
    if not agent_partition:
        return None
    line, start, length = agent_partition
    app_sizes = tuple(ota_sizes or other_sizes)
    return PartitionTable(text, line, offset=start, size=length, app_sizes=app_sizes, end=end)


def _parse_number(text: str, location: str) -> int:
    if (number_match := _NUMBER.fullmatch(text.lower())) is None:
        raise UsageError(f"{location}: write offset and size as in 'nvs, data, nvs, 0x9000, 20K'")
    return int(number_match[1], 0) << {"": 0, "k": 10, "m": 20}[number_match[2]]


def _round_up(number: int, unit: int) -> int:
    # Dividing the negated number rounds up.
    return -(-number // unit) * unit
