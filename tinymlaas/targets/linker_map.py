"""Reads the memory regions and output sections from a map file of GNU ld."""

from __future__ import annotations

import re
from dataclasses import dataclass

MAX_MAP_BYTES = 64 << 20
_REGIONS = "Memory Configuration"
_SECTIONS = "Linker script and memory map"
_END = "\nOUTPUT("
_HEX = "0x([0-9a-fA-F]{1,16})"
_REGION = re.compile(rf"^(\w+) +{_HEX} +{_HEX} *(\S*)", re.MULTILINE)
# A long section name has a line of its own.
_SECTION = re.compile(rf"^(\S+)\r?\n? +{_HEX} +{_HEX}(?: load address {_HEX})?", re.MULTILINE)
_UNLOADED_SECTIONS = (".debug", ".comment", ".stab", ".ARM.attributes", ".riscv.attributes", ".xt")
# ld prints a load address for these too, although nothing is stored for them.
_UNINITIALISED = re.compile("bss|noinit|heap|stack|dummy|uninit", re.IGNORECASE)


@dataclass(frozen=True)
class LinkerRegion:
    """A region of the linker script's MEMORY command, with ld's `attributes`, such as ``xrw``."""

    name: str
    span: range
    attributes: str


@dataclass(frozen=True)
class LinkerMap:
    """The `regions` that a linker had, and the addresses that the firmware's sections have `taken`.

    Initialised data takes RAM, and flash for its values. `bss` is the address of that section.
    """

    regions: tuple[LinkerRegion, ...]
    taken: tuple[range, ...]
    bss: int | None


def parse_map(text: str) -> LinkerMap | None:
    """Parse a map file; return None unless it is GNU ld's and has memory regions."""
    head, _, body = text.partition(_REGIONS)[2].partition(_SECTIONS)
    regions = tuple(
        LinkerRegion(name, _span(origin, length), attributes)
        for name, origin, length, attributes in _REGION.findall(head)
        if 0 < int(length, 16) <= 1 << 32
    )
    if not regions:
        return None
    ends = {region.span.stop for region in regions}
    used_spans = []
    bss = None
    for name, address, size, load in _SECTION.findall(body.partition(_END)[0]):
        span = _span(address, size)
        if not span or name.startswith(_UNLOADED_SECTIONS):
            continue
        if name == ".heap" and span.stop in ends:  # as the Pico SDK's, it gets all that is left
            continue
        if name in (".bss", "bss"):
            bss = span.start
        used_spans.append(span)
        if load and not _UNINITIALISED.search(name):
            used_spans.append(_span(load, size))
    return LinkerMap(regions, tuple(used_spans), bss)


def _span(start: str, length: str) -> range:
    return range(int(start, 16), int(start, 16) + int(length, 16))
