"""Computes a module's footprint from an image and a memory map, and explains overflows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from tinymlaas.contract.compiler_names import EXTERNAL_RAM
from tinymlaas.contract.device import CapabilityClass, MemoryKind, MemoryRegion
from tinymlaas.contract.errors import DoesNotFit
from tinymlaas.contract.module.manifest import Footprint, Level, RegionUse, SectionUse
from tinymlaas.module.toolchain.elf_image import ModuleBytes, Section
from tinymlaas.module.toolchain.linker_scripts import Placement
from tinymlaas.targets.cores import record_of

ARENA = ".arena"
_UNLIMITED = "memory"  # the region's name where memory is not limited


@dataclass(frozen=True)
class Sizes:
    """The sizes of a linked firmware: its sections, the tensor arena, and the module's share."""

    sections: tuple[Section, ...]
    arena_bytes: int
    share: ModuleBytes


class ModuleDoesNotFit(DoesNotFit):
    """The module needs more memory than the board has; `footprint` has the sizes."""

    def __init__(self, footprint: Footprint, *reasons: str) -> None:
        """Store the linked footprint with the reasons."""
        super().__init__(*reasons)
        self.footprint = footprint


def footprint_of(linked: Sizes, placement: Placement | None, target: CapabilityClass) -> Footprint:
    """Return the footprint of a linked image, with its sections assigned to regions by `placement`.

    Without a placement memory is not limited. The stack is not known yet. A region's use is the sum
    of its sections, which our linker scripts pad so that there are no gaps between them.
    """
    uses = tuple(_section_uses(linked, placement))
    static = sum(section.size for section in linked.sections if section.writable)
    static -= linked.arena_bytes
    return Footprint(
        level=Level.ESTIMATED if record_of(target.core).source_only else Level.LINKED,
        flash_bytes=sum(section.size for section in linked.sections if section.stored),
        ram_bytes=linked.arena_bytes + static,
        code_bytes=linked.share.code,
        weight_bytes=linked.share.weights,
        arena_bytes=linked.arena_bytes,
        static_bytes=static,
        stack_bytes=None,
        sections=uses,
        regions=region_uses(uses, target),
    )


def _section_uses(linked: Sizes, placement: Placement | None) -> Iterator[SectionUse]:
    """Assign each section to a region. The arena counts separately even if it is in .bss.
    Initialised data counts in RAM, and in flash for the copy that start-up code reads.
    """
    has_arena_section = any(section.name == ARENA for section in linked.sections)
    for section in linked.sections:
        region = _UNLIMITED if placement is None else placement.region_of(section)
        size = section.size
        if section.name == ".bss" and not has_arena_section:
            size -= linked.arena_bytes
            yield SectionUse(section=ARENA, region=region, bytes=linked.arena_bytes)
        if size:
            yield SectionUse(section=section.name, region=region, bytes=size)
        if size and section.stored and section.writable and placement is not None:
            flash_region = placement.code.name
            yield SectionUse(
                section=f"{section.name} (initial values)", region=flash_region, bytes=size
            )


def region_uses(uses: Sequence[SectionUse], target: CapabilityClass) -> tuple[RegionUse, ...]:
    """Return the bytes used in each region of the board, in the board's order."""
    return tuple(
        RegionUse.of(
            region.name,
            sum(use.bytes for use in uses if use.region == region.name),
            region.length,
        )
        for region in target.memory
    )


def overflow_reasons(footprint: Footprint, target: CapabilityClass) -> tuple[str, ...]:
    """Return why `footprint` does not fit `target`: one line for flash, one for RAM."""
    if not target.memory:
        return ()
    reasons = []
    flash = {
        "rodata": _sum_section_bytes(footprint, MemoryKind.FLASH, target, (".weights", ".rodata")),
        "data": _sum_section_bytes(footprint, MemoryKind.FLASH, target, (".data", ".tdata")),
    }
    flash["text"] = footprint.flash_bytes - flash["rodata"] - flash["data"]
    ram = {
        "arena": footprint.arena_bytes,
        "static": footprint.static_bytes,
        "stack": footprint.stack_bytes or 0,
    }
    for kind, parts, total in (
        (MemoryKind.FLASH, flash, footprint.flash_bytes),
        (MemoryKind.RAM, ram, footprint.ram_bytes),
    ):
        reason = _overflow_reason(kind, parts, total, footprint, target)
        if reason is not None:
            reasons.append(reason)
    return tuple(reasons)


def _sum_section_bytes(
    footprint: Footprint, kind: MemoryKind, target: CapabilityClass, prefixes: tuple[str, ...]
) -> int:
    names = {region.name for region in target.memory if region.kind is kind}
    return sum(
        use.bytes
        for use in footprint.sections
        if use.region in names and use.section.startswith(prefixes)
    )


def _overflow_reason(
    kind: MemoryKind,
    parts: dict[str, int],
    total: int,
    footprint: Footprint,
    target: CapabilityClass,
) -> str | None:
    """Return the message for an overflow of this `kind` of memory; None if no region overflows.

    `total` is the bytes needed of it, and `parts` splits these up by name.
    """
    regions = [region for region in target.memory if region.kind is kind]
    over = {use.region for use in footprint.regions if use.used > use.length}
    if not over.intersection(region.name for region in regions):
        return None
    capacity = sum(region.length for region in regions)
    memory_name = "flash" if kind is MemoryKind.FLASH else "RAM"
    largest = ", ".join(
        f"{name} {format_size(size)}"
        for name, size in sorted(parts.items(), key=lambda part: -part[1])
        if size
    )
    if total > capacity:
        return (
            f"needs {format_size(total)} {memory_name} of {format_size(capacity)} ({largest}), "
            f"{total - capacity:,} bytes too many"
        )
    return (
        f"needs {format_size(total)} {memory_name} ({largest}), which the board's "
        f"{len(regions)} regions cannot hold in pieces: "
        f"{', '.join(_describe_region(region) for region in regions)}"
    )


def _describe_region(region: MemoryRegion) -> str:
    return f"{region.name} {format_size(region.length)}"


def format_size(size: int) -> str:
    """Return `size` bytes in kB of 1024 bytes, rounded up; small sizes in bytes."""
    if size < 10 * 1024:
        return f"{size:,} bytes"
    return f"{-(-size // 1024):,} kB"


def with_header_table(footprint: Footprint, table_bytes: int, target: CapabilityClass) -> Footprint:
    """Return `footprint` with a constant table that the module's header has, and check it again.

    Raises:
        ModuleDoesNotFit: the region that has the code has no room for it.
    """
    code_regions = (use.region for use in footprint.sections if use.section.startswith(".text"))
    region = next(code_regions, _UNLIMITED)
    table_use = SectionUse(section=".rodata (header)", region=region, bytes=table_bytes)
    uses = (*footprint.sections, table_use)
    new_footprint = footprint.model_copy(
        update={
            "flash_bytes": footprint.flash_bytes + table_bytes,
            "sections": uses,
            "regions": region_uses(uses, target),
        }
    )
    if reasons := overflow_reasons(new_footprint, target):
        raise ModuleDoesNotFit(new_footprint, *reasons)
    return new_footprint


def with_stack(footprint: Footprint, stack_bytes: int, target: CapabilityClass) -> Footprint:
    """Return `footprint` with the module's stack, and check it again.

    The stack goes to the chip's RAM region with the most free memory.

    Raises:
        ModuleDoesNotFit: no RAM region has that much free memory.
    """
    ram = {region.name for region in target.memory if region.kind is MemoryKind.RAM}
    # External RAM is used only if there is no other.
    ram = ram - {EXTERNAL_RAM} or ram
    room = [use for use in footprint.regions if use.region in ram]
    region = max(room, key=lambda use: use.length - use.used).region if room else _UNLIMITED
    other_uses = tuple(use for use in footprint.sections if use.section != "stack")
    uses = (*other_uses, SectionUse(section="stack", region=region, bytes=stack_bytes))
    new_footprint = footprint.model_copy(
        update={
            "stack_bytes": stack_bytes,
            "ram_bytes": footprint.arena_bytes + footprint.static_bytes + stack_bytes,
            "sections": uses,
            "regions": region_uses(uses, target),
        }
    )
    reasons = overflow_reasons(new_footprint, target)
    if reasons:
        raise ModuleDoesNotFit(new_footprint, *reasons)
    return new_footprint
