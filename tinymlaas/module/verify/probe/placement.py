"""Chooses the board's RAM for a run through a debug probe, and lays out code and data in it.

The run *borrows* that RAM from the paused firmware. It holds the *stub* (our routines that call and
time a module), the *arena* (the module's working memory), perhaps the *image* (the module's code
and constants), and the stack.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.module.verify.probe.errors import BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.firmware_layout import FirmwareLayout
from tinymlaas.module.verify.probe.remote import GdbError
from tinymlaas.targets.address_ranges import subtract

ALIGNMENT = 1024
"""The alignment of the borrowed RAM, which begins with a vector table."""
_STACK_MARGIN = 512  # for an exception's frame, and inputs that go deeper than the golden ones
_COUPLED_TO_DATA_BUS = range(0x1000_0000, 0x1001_0000)  # an STM32F4 cannot execute from its CCM


@dataclass(frozen=True)
class RamLayout:
    """The offsets of arena and image in a board's RAM range, for a run through a debug probe.

    The debug stub is at 0, and the stack grows down from `size`.
    """

    arena: int
    image: int
    size: int

    @classmethod
    def from_sizes(cls, stub: int, arena: int, image: int, stack: int) -> RamLayout:
        """Lay out stub, arena, image and stack in RAM by their sizes; `image` is 0 if in flash."""
        arena_at = round_up(stub, 256)
        image_at = round_up(arena_at + arena, 32)
        # The stack gets a quarter more than was measured, and a fixed margin.
        end = image_at + image + stack + stack // 4 + _STACK_MARGIN
        return cls(arena_at, image_at, round_up(end, 32))


@dataclass(frozen=True)
class FreeRam:
    """What is known of the RAM that may be borrowed.

    The user may have given its `address`, or the `firmware`'s layout. Another core has `shared`.
    """

    address: int | None = None
    firmware: FirmwareLayout | None = None
    shared: tuple[range, ...] = ()


def round_up(number: int, step: int) -> int:
    """Return the first multiple of `step` that is at least `number`."""
    return -(-number // step) * step


def address_ranges(target: CapabilityClass, kind: MemoryKind) -> list[range]:
    """Return the addresses of each of the target's memory regions of this `kind`."""
    return [
        range(region.origin, region.origin + region.length)
        for region in target.memory
        if region.kind is kind
    ]


def ram_ranges(target: CapabilityClass, size: int, free: FreeRam, hint: str) -> list[range]:
    """Return the address ranges of `size` bytes in the board's RAM that may be used, best first.

    If the user has given an address, the only range begins there, rounded up to `ALIGNMENT`.

    Raises:
        WrongBoard: there is none; `hint` says what else the user can do.
    """
    regions = address_ranges(target, MemoryKind.RAM)
    if (address := free.address) is not None:
        start = round_up(address, ALIGNMENT)
        if not any(start in region and start + size <= region.stop for region in regions):
            region_list = ", ".join(f"{region.start:#x} to {region.stop:#x}" for region in regions)
            raise WrongBoard(
                f"--ram-address {address:#x}: the {size:,} bytes needed from there on are not "
                f"within the board's RAM ({region_list}). Choose an address within that RAM"
            )
        return [range(start, start + size)]
    # RAM from which code may not run is tried last.
    regions.sort(key=lambda region: region.start in _COUPLED_TO_DATA_BUS)
    spans = subtract(regions, free.shared)
    if free.firmware is None:
        candidates = [
            candidate for span in spans for candidate in _ranges_at_region_ends(span, size)
        ]
    else:
        spans = free.firmware.find_gaps(spans)
        candidates = [candidate for span in spans for candidate in _range_in_middle(span, size)]
    if candidates:
        return candidates
    needs = f"this run needs {size:,} bytes of RAM in one piece"
    largest = max(map(len, regions))
    if size > largest or spans == regions:
        raise WrongBoard(f"{needs}, but the board has {largest:,}: {hint}")
    owner = "the second core" if free.firmware is None else free.firmware.name
    raise WrongBoard(
        f"{needs}, but {owner} leaves {max(map(len, spans), default=0):,}: {hint}, or choose the "
        "RAM to borrow with --ram-address"
    )


def _range_in_middle(gap: range, size: int) -> Iterator[range]:
    # The heap grows into a gap from below, and the stack from above.
    middle = (gap.start + (len(gap) - size) // 2) // ALIGNMENT * ALIGNMENT
    start = max(middle, round_up(gap.start, ALIGNMENT))
    if start + size <= gap.stop:
        yield range(start, start + size)


def _ranges_at_region_ends(region: range, size: int) -> Iterator[range]:
    # The top comes first: it usually holds the stack, and the bottom the buffers of DMA.
    top = (region.stop - size) // ALIGNMENT * ALIGNMENT
    for start in dict.fromkeys((top, round_up(region.start, ALIGNMENT))):
        if start >= region.start and start + size <= region.stop:
            yield range(start, start + size)


def find_idle_ram_range(
    read: Callable[[int, int], bytes], ranges: list[range]
) -> tuple[range, bytes]:
    """Return the first RAM range that no DMA or other core is writing to, and its content.

    Raises:
        BoardUnavailable: there is none.
    """
    problem = ""
    for span in ranges:
        try:
            content = read(span.start, len(span))
            if read(span.start, len(span)) == content:
                return span, content
            problem = problem or (
                f"the RAM at {span.start:#x} changes while the core is halted, so DMA or another "
                "core is using it: choose another place with --ram-address"
            )
        except GdbError:
            problem = problem or (
                f"the RAM at {span.start:#x} cannot be read: check that the module is for this "
                "board and that the chip is not read-protected"
            )
    raise BoardUnavailable(problem)
