"""Answers the compiler's questions about a board's memory, and records what its code depends on.

Most models leave a board's memory far from full. All such boards of a core get the same code, which
is then generated once. Code that looks at a memory map in any other way than by `available_bytes`
is still right, but its result counts for that board alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.contract.device import MemoryKind, MemoryRegion


def available_bytes(memory: Sequence[MemoryRegion], kind: MemoryKind, wanted: int) -> int:
    """Return `wanted`, or less if that is all of the flash, or of the largest RAM region."""
    if isinstance(memory, WatchedMemory):
        return memory.available_bytes(kind, wanted)
    lengths = [region.length for region in memory if region.kind is kind]
    if not lengths:
        return wanted
    return min(wanted, max(lengths) if kind is MemoryKind.RAM else sum(lengths))


def has_room(memory: Sequence[MemoryRegion], *, flash: int = 0, ram: int = 0) -> bool:
    """Return whether `memory` has so many bytes of flash, and of RAM in one region."""
    wanted = ((MemoryKind.FLASH, flash), (MemoryKind.RAM, ram))
    return all(available_bytes(memory, kind, size) == size for kind, size in wanted)


@dataclass(frozen=True)
class MemoryNeeds:
    """The most bytes that a compiler has asked for; boards that have them got the same answers."""

    flash: int
    ram: int


class WatchedMemory(Sequence[MemoryRegion]):
    """A memory map with at least one region, which notices every use.

    It is no tuple, since libraries could read one without calling its methods.
    """

    def __init__(self, regions: tuple[MemoryRegion, ...]) -> None:
        self._regions = regions
        self._wanted = dict.fromkeys(MemoryKind, 0)
        self._was_read = False

    @property
    def needs(self) -> MemoryNeeds | None:
        """What was asked for so far; None if the regions themselves were read."""
        if self._was_read:
            return None
        return MemoryNeeds(flash=self._wanted[MemoryKind.FLASH], ram=self._wanted[MemoryKind.RAM])

    def available_bytes(self, kind: MemoryKind, wanted: int) -> int:
        """Answer as the function of this name does, and record the question."""
        self._wanted[kind] = max(self._wanted[kind], wanted)
        return available_bytes(self._regions, kind, wanted)

    def _read(self) -> tuple[MemoryRegion, ...]:
        self._was_read = True
        return self._regions

    def __bool__(self) -> bool:
        return True

    def __getitem__(self, index: Any) -> Any:
        return self._read()[index]

    def __len__(self) -> int:
        return len(self._read())

    def __eq__(self, other: object) -> bool:
        return self._read() == other

    def __hash__(self) -> int:
        return hash(self._read())

    def __repr__(self) -> str:
        return repr(self._read())

    def __reduce__(self) -> tuple[Any, ...]:  # a copy would be read unnoticed
        return tuple, (self._read(),)
