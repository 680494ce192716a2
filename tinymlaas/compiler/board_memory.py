"""Answers the compiler's questions about a board's memory, and records what its code depends on.

Most models use only a small part of a board's memory. All boards with the same core and enough
memory then get the same code, which is generated once. For that, the compiler must ask through
`available_bytes`. Reading the memory map directly is correct too, but the result is then cached for
that board only.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.contract.device import MemoryKind, MemoryRegion


def available_bytes(memory: Sequence[MemoryRegion], kind: MemoryKind, wanted_bytes: int) -> int:
    """Return `wanted_bytes`, capped at the board's total flash or at its largest RAM region."""
    if isinstance(memory, WatchedMemory):
        return memory.available_bytes(kind, wanted_bytes)
    lengths = [region.length for region in memory if region.kind is kind]
    if not lengths:
        return wanted_bytes
    return min(wanted_bytes, max(lengths) if kind is MemoryKind.RAM else sum(lengths))


def has_room(memory: Sequence[MemoryRegion], *, flash: int = 0, ram: int = 0) -> bool:
    """Return whether a board has `flash` bytes of flash, and `ram` bytes in one RAM region."""
    requests = ((MemoryKind.FLASH, flash), (MemoryKind.RAM, ram))
    return all(available_bytes(memory, kind, size) == size for kind, size in requests)


@dataclass(frozen=True)
class MemoryNeeds:
    """The largest flash and RAM sizes that the compiler asked for, in bytes.

    Every board with at least that much memory gets the same code.
    """

    flash: int
    ram: int


class WatchedMemory(Sequence[MemoryRegion]):
    """A non-empty memory map that records how the compiler uses it.

    It does not subclass tuple, because libraries can read a tuple without calling its methods.
    """

    def __init__(self, regions: tuple[MemoryRegion, ...]) -> None:
        self._regions = regions
        self._wanted = dict.fromkeys(MemoryKind, 0)
        self._was_read = False

    @property
    def needs(self) -> MemoryNeeds | None:
        """The largest sizes asked for so far; None if the regions were read directly."""
        if self._was_read:
            return None
        return MemoryNeeds(flash=self._wanted[MemoryKind.FLASH], ram=self._wanted[MemoryKind.RAM])

    def available_bytes(self, kind: MemoryKind, wanted_bytes: int) -> int:
        """Return `wanted_bytes`, capped at the memory's size, and record the request."""
        self._wanted[kind] = max(self._wanted[kind], wanted_bytes)
        return available_bytes(self._regions, kind, wanted_bytes)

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
