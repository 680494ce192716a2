"""Links a module for a board's memory map; runs in the sandbox, in the job's folder.

A *placement* assigns code, weights, data and arena to the board's memory regions. A module may also
have a *fast buffer* (section ``.fast``), which holds its busiest tensors in a second, faster RAM.
A *relaxed* link makes the regions large enough for anything, only to learn the sizes.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice, product
from pathlib import Path

from tinymlaas.contract.compiler_names import EXTERNAL_FLASH, EXTERNAL_RAM
from tinymlaas.contract.device import CapabilityClass, MemoryKind, MemoryRegion
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.contract.module.manifest import Footprint
from tinymlaas.module.toolchain import elf_image, linker_scripts, webassembly
from tinymlaas.module.toolchain.firmware import (
    ARENA_SYMBOL,
    LinkInputs,
    LinkOverflow,
    link_image,
    write_link_inputs,
)
from tinymlaas.module.toolchain.footprint import Sizes, footprint_of
from tinymlaas.module.toolchain.linker_scripts import Placement
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

# avr-gcc's own linker script takes the lengths of its two regions from symbols.
_AVR_RELAXED = ("-Wl,--defsym=__TEXT_REGION_LENGTH__=8M,--defsym=__DATA_REGION_LENGTH__=8M",)


@dataclass(frozen=True)
class LinkResult:
    """A linked module's section sizes, and the memory regions that they were placed in.

    `placement` is None if memory is not limited.

    `overflow` is the linker's message if no placement fits; the sizes are then from a link without
    limits.
    """

    linked: Sizes
    placement: Placement | None
    overflow: tuple[str, ...] = ()


def link_for_board(module: LinkInputs, fast: MemoryRegion | None = None) -> LinkResult:
    """Link `module` for the memory map of its target, with its fast buffer in the region `fast`.

    Raises:
        CompilerCrashed: the module needs symbols that no library for the core has (for example a
            heap).
        ToolchainError: the toolchain failed, or the board has no flash or no RAM.
    """
    family = family_of(module.target.core)
    if family is CoreFamily.WASM:
        return LinkResult(webassembly.measure_sizes(module), None)
    job = _LinkJob(module, write_link_inputs(module, Path()))
    if module.target.core.hosted:
        return LinkResult(job.link(None), None)
    default = default_placement(module.target)
    if family is CoreFamily.AVR:
        return LinkResult(job.link(None, _AVR_RELAXED), default)
    if family is CoreFamily.MSP430:  # gives the sizes even beyond the reach of 16 bits
        relaxed = linker_scripts.render(default, module.name, relaxed=True)
        return LinkResult(job.link(relaxed, ("--no-check-sections", "--noinhibit-exec")), default)
    return _link_trying_placements(job, replace(default, fast=fast))


@dataclass(frozen=True)
class _LinkJob:
    """A module that is ready to be linked, possibly several times with different scripts.

    Attributes:
        module: The module's library, header and target.
        around: The paths of the objects of the minimal firmware that is linked with it.
    """

    module: LinkInputs
    around: list[str]

    def link(self, script: str | None, extra: tuple[str, ...] = ()) -> Sizes:
        """Link with the linker `script`, if any, and `extra` flags; return the image's sizes."""
        elf = link_image(self.module, self.around, Path(), script=script, extra=extra)
        linker_map = elf.with_suffix(".map").read_text(encoding="utf-8", errors="replace")
        return Sizes(
            sections=elf_image.read_sections(elf),
            arena_bytes=elf_image.symbol_size(elf, ARENA_SYMBOL),
            # The module's own bytes of code and weights, without the firmware's.
            share=elf_image.module_bytes_from_map(linker_map, self.module.name),
        )

    def link_with_placement(self, placement: Placement) -> LinkResult:
        return LinkResult(self.link(linker_scripts.render(placement, self.module.name)), placement)


def _link_trying_placements(job: _LinkJob, first: Placement) -> LinkResult:
    """Link a module for a board, trying other memory regions if the default ones overflow.

    The default is the first flash region and the largest RAM region. After an overflow, a link
    without limits gives the sizes by which other placements are chosen.
    """
    try:
        return job.link_with_placement(first)
    except LinkOverflow as overflow:
        reasons = overflow.reasons
    target = job.module.target
    relaxed = linker_scripts.render(first, job.module.name, relaxed=True)
    needed = job.link(relaxed, ("-Wl,--no-check-sections",))
    best = first
    for placement in _candidate_placements(target, footprint_of(needed, first, target), first):
        best = placement
        try:
            return job.link_with_placement(placement)
        except LinkOverflow as overflow:
            reasons = overflow.reasons
    return LinkResult(needed, best, reasons)


def _regions_of_kind(target: CapabilityClass, kind: MemoryKind) -> list[MemoryRegion]:
    regions = [region for region in target.memory if region.kind is kind]
    if not regions:
        raise ToolchainError(
            f"the board's memory map has no {kind.value} region to link into. "
            "Add one to the board's profile"
        )
    return regions


def default_placement(target: CapabilityClass) -> Placement:
    """Return the default placement: the first flash region and the largest RAM region.

    External flash gets the weights, and external RAM only the arena.

    Raises:
        ToolchainError: the board has no flash or no RAM.
    """
    flash, rams = (_regions_of_kind(target, kind) for kind in (MemoryKind.FLASH, MemoryKind.RAM))
    weights = next((region for region in flash if region.name == EXTERNAL_FLASH), flash[0])
    arena = max(rams, key=lambda region: region.length)
    data = max(rams, key=lambda region: (region.name != EXTERNAL_RAM, region.length))
    return Placement(code=flash[0], weights=weights, data=data, arena=arena)


def _candidate_placements(
    target: CapabilityClass, needed: Footprint, first: Placement
) -> Iterator[Placement]:
    """Yield ways to assign a module's sections to the board's memory regions, largest first.

    A section is never split.

    Code stays in the first flash region, where the core starts. If one kind of memory has no room
    at all, its default is used, so that the other kind is still placed well.
    """
    by_length = sorted(target.memory, key=lambda region: -region.length)
    flash = [region for region in by_length if region.kind is MemoryKind.FLASH]
    ram = [bank for bank in by_length if bank.kind is MemoryKind.RAM and bank != first.fast]
    static_bytes = needed.static_bytes - sum(
        u.bytes for u in needed.sections if u.section == ".fast"
    )
    weight_bytes = sum(use.bytes for use in needed.sections if use.section == ".weights")
    weight_regions = [
        region
        for region in flash
        if _sections_fit_regions(
            (first.code, needed.flash_bytes - weight_bytes), (region, weight_bytes)
        )
    ]
    ram_pairs = [
        (arena, data)
        for arena, data in product(ram, ram)
        if _sections_fit_regions((arena, needed.arena_bytes), (data, static_bytes))
    ]
    choices = product(weight_regions or [first.weights], ram_pairs or [(first.arena, first.data)])
    # If either kind of memory has no room, every link will fail. So only the first choice is
    # tried, which serves to report the overflow.
    for weights_region, (arena, data) in (
        choices if weight_regions and ram_pairs else islice(choices, 1)
    ):
        yield replace(first, weights=weights_region, data=data, arena=arena)


def _sections_fit_regions(use: tuple[MemoryRegion, int], other: tuple[MemoryRegion, int]) -> bool:
    """Return whether two pairs of (region, bytes) fit, also if they share the region."""
    (first, first_size) = use
    (second, second_size) = other
    if first == second:
        return first_size + second_size <= first.length
    return first_size <= first.length and second_size <= second.length
