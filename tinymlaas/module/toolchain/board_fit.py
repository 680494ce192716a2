"""Decides whether a module fits the board, by linking it for the board's memory map.

A module is a compiled model, and its *footprint* is the flash and RAM that it takes. Its *fast
buffer*, if it has one, holds its busiest tensors in a second, faster RAM.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.contract.module.manifest import Footprint, Level
from tinymlaas.module.toolchain import elf_image, zig_runtime
from tinymlaas.module.toolchain.board_fit_job import LinkResult, default_placement, link_for_board
from tinymlaas.module.toolchain.firmware import (
    FIRMWARE_DIR,
    CannotLink,
    LinkInputs,
    ModuleFiles,
    firmware_objects,
    startup_sources,
)
from tinymlaas.module.toolchain.footprint import (
    ARENA,
    ModuleDoesNotFit,
    Sizes,
    footprint_of,
    overflow_reasons,
    with_stack,
)
from tinymlaas.sandbox import WorkKind
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.targets.xtensa import target_of_library

__all__ = ["ModuleDoesNotFit", "link", "object_footprint", "with_stack"]
_MSP430_VECTORS = 0xFF80  # interrupt vectors and signatures end the first 64 KiB


def link(
    module: ModuleFiles,
    name: str,
    target: CapabilityClass,
    *,
    cache: Path | None = None,
    driver_symbols: tuple[str, ...] = (),
    fast_region: str = "",
) -> Footprint:
    """Link ``lib<name>.a`` with a minimal firmware for the memory map of `target`.

    In the footprint `stack_bytes` is None, and `ram_bytes` is without the stack, until a run has
    measured it (`with_stack`). `cache` keeps firmware objects between calls. The functions
    `driver_symbols` take no room: the firmware has them from elsewhere. The fast buffer of a module
    with two memories goes into the region named `fast_region`.

    Raises:
        ModuleDoesNotFit: with the sizes, from a link without limits.
        CannotLink: a module for MSP430 needs a C library, or addresses of 20 bits.
        CompilerCrashed: the module needs symbols that no library for the core has (for example a
            heap).
        ToolchainError: the toolchain is missing or failed, or the board has no flash or no RAM.
    """
    library_target = target_of_library(target, module.library)
    sources = [*startup_sources(library_target.core), FIRMWARE_DIR / "fit_main.c"]
    if target.accelerator in ETHOS_U:
        sources.append(FIRMWARE_DIR / "ethos_u_names.c")
    firmware_parts = firmware_objects(sources, library_target, cache=cache)
    firmware_parts |= zig_runtime.objects_for(
        [module.library, *firmware_parts.values()], library_target, cache
    )
    link_result = sandbox.call(
        link_for_board,
        LinkInputs(
            name, library_target, module.library, module.header, firmware_parts, driver_symbols
        ),
        next((region for region in target.memory if region.name == fast_region), None),
        step=WorkKind.LINK,
        what="linking for the board",
    )
    _check_link_result(link_result, target)
    footprint = footprint_of(link_result.linked, link_result.placement, target)
    # Without a reason the sizes fit in total, but not with the gaps for alignment.
    reasons = overflow_reasons(footprint, target) or link_result.overflow
    if reasons:
        raise ModuleDoesNotFit(footprint, *reasons)
    if family_of(target.core) is CoreFamily.MSP430:
        # With 16-bit addresses, the flash is usable from its start up to the vectors.
        limit = _MSP430_VECTORS - default_placement(target).code.origin
        if footprint.flash_bytes > limit:
            raise CannotLink(
                f"the module cannot be linked here: it has {footprint.flash_bytes:,} B, and 16-bit "
                f"addresses reach {limit:,} B of flash. Compile its C with msp430-elf-gcc -mlarge"
            )
    return footprint


def object_footprint(module: ModuleFiles, compiled: Compiled, target: CapabilityClass) -> Footprint:
    """Return a lower bound on the flash and RAM of a module that cannot be linked here.

    It counts the library's objects and the arena.

    Its level is `estimated`: start-up code and parts of the C library are missing.

    Raises:
        ModuleDoesNotFit: even this is more than the board has.
        CompilerCrashed: an object is damaged.
    """
    object_sections = sandbox.call(
        elf_image.object_sections,
        module.library,
        step=WorkKind.LINK,
        what="reading the module's objects",
    )
    _check_sections(object_sections)
    code = sum(section.size for section in object_sections if section.executable)
    constant = sum(s.size for s in object_sections if not s.executable and not s.writable)
    # A section is `stored` if it has content in the file.
    data_bytes = sum(s.size for s in object_sections if s.writable and s.stored)
    bss_bytes = sum(s.size for s in object_sections if s.writable and not s.stored)
    arena = compiled.arena.size
    sections = (
        # Nothing is linked, so both addresses of each section are 0.
        elf_image.Section(".text", 0, 0, code, writable=False, stored=True, executable=True),
        elf_image.Section(
            ".weights", 0, 0, constant, writable=False, stored=True, executable=False
        ),
        elf_image.Section(".data", 0, 0, data_bytes, writable=True, stored=True, executable=False),
        elf_image.Section(".bss", 0, 0, bss_bytes, writable=True, stored=False, executable=False),
        elf_image.Section(ARENA, 0, 0, arena, writable=True, stored=False, executable=False),
    )
    linked = Sizes(sections, arena, elf_image.ModuleBytes(code, constant))
    placement = None if target.core.hosted else default_placement(target)
    footprint = footprint_of(linked, placement, target)
    reasons = overflow_reasons(footprint, target)
    footprint = footprint.model_copy(update={"level": Level.ESTIMATED})
    if reasons:
        raise ModuleDoesNotFit(footprint, *reasons)
    return footprint


def _check_link_result(fitted: LinkResult, target: CapabilityClass) -> None:
    """Reject an impossible link result: negative sizes, or memory that the board lacks."""
    linked = fitted.linked
    placement = fitted.placement
    # `share` is the module's own bytes of code and of weights, without the firmware's.
    static_bytes = sum(s.size for s in linked.sections if s.writable) - linked.arena_bytes
    _check_sections(linked.sections, static_bytes, linked.arena_bytes, *vars(linked.share).values())
    regions = placement.regions() if placement is not None else ()
    if not set(regions) <= set(target.memory) or (placement is None) != target.core.hosted:
        raise CompilerCrashed(
            "linking for the board returned memory that the board does not have: the module's "
            "placement does not match the board's profile"
        )


def _check_sections(sections: Sequence[elf_image.Section], *other_sizes: int) -> None:
    if any(size < 0 for size in (*other_sizes, *(section.size for section in sections))):
        raise CompilerCrashed(
            "the module has sections of impossible sizes: linking it gave a negative number of "
            "bytes"
        )
    unprintable_names = [section.name for section in sections if not section.name.isprintable()]
    if unprintable_names:
        raise CompilerCrashed(
            f"the module has a section with an invalid name: {unprintable_names[0][:100]!a}"
        )
