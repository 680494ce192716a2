"""Reads from a firmware's ELF or map file which memory it takes."""

from __future__ import annotations

import io
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.module.toolchain import elf_image
from tinymlaas.system.inputs import read_input
from tinymlaas.targets import linker_map
from tinymlaas.targets.address_ranges import overlap, subtract

_MAX_FILE_BYTES = 256 << 20


@dataclass(frozen=True)
class FirmwareLayout:
    """The addresses that a firmware has `taken`, and its linker's `regions`, if known."""

    name: str
    taken: tuple[range, ...]
    regions: tuple[range, ...] = ()

    def find_gaps(self, memory: Iterable[range]) -> list[range]:
        """Return the parts of `memory` that the firmware's linker could have filled, but has not.

        A region or memory without any section may belong to a boot loader or another core.
        """
        spans = list(memory)
        if self.regions:
            spans = [overlap(span, region) for span in spans for region in self.regions]
        firmware_spans = (
            span for span in spans if any(overlap(span, section) for section in self.taken)
        )
        return subtract(firmware_spans, self.taken)


def read_firmware_layout(path: Path) -> FirmwareLayout:
    """Read a firmware's ELF file, or the map file that GNU ld wrote for it.

    Raises:
        UsageError: it is neither.
    """
    data = read_input(path, "firmware", _MAX_FILE_BYTES)
    if memory_map := linker_map.parse_map("" if data[:4] == b"\x7fELF" else data.decode("latin-1")):
        return FirmwareLayout(
            path.name, memory_map.taken, tuple(region.span for region in memory_map.regions)
        )
    try:
        sections = elf_image.parse_sections(io.BytesIO(data))
    except elf_image.DamagedObject:
        raise UsageError(
            f"--firmware: {path} is neither an ELF file nor GNU ld's map with memory regions. "
            "Give the ELF file of the board's firmware"
        ) from None
    used_ranges = [
        range(section.load, section.load + section.size) for section in sections if section.stored
    ]
    # The Pico SDK's heap has all RAM that is left.
    used_ranges += (range(s.address, s.address + s.size) for s in sections if s.name != ".heap")
    return FirmwareLayout(path.name, tuple(used_ranges))
