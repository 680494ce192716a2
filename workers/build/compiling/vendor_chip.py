"""Checks and reports the resource use and size of a module built for a vendor's own chip."""

from __future__ import annotations

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed, DoesNotFit
from tinymlaas.contract.module.chips import Chip, Ran
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.module.manifest import Footprint, Level
from tinymlaas.module.toolchain.board_fit import object_footprint
from tinymlaas.module.toolchain.board_fit_job import default_placement
from tinymlaas.module.toolchain.elf_image import ModuleBytes, Section
from tinymlaas.module.toolchain.footprint import (
    ARENA,
    ModuleDoesNotFit,
    Sizes,
    footprint_of,
    overflow_reasons,
)
from tinymlaas.module.toolchain.static_library import Library


class ChipTooSmall(DoesNotFit):
    """A module needs more resources than the vendor's chip has; `compiled` has the numbers."""

    def __init__(self, compiled: Compiled, *reasons: str) -> None:
        """Keep the compiler's answer, so that the report has the shortage as data."""
        super().__init__(*reasons)
        self.compiled = compiled


def check_resources(compiled: Compiled) -> None:
    """Raise ChipTooSmall if a module needs more logic, memory or the like than its chip has."""
    shortages = [
        f"needs {resource.used:,} {resource.name} of {resource.available:,}"
        for resource in compiled.resources
        if resource.available is not None and resource.used > resource.available
    ]
    memory = compiled.own_memory
    if not shortages and memory is not None and memory.needed_bytes > memory.available_bytes:
        needed = memory.needed_bytes
        available = memory.available_bytes
        shortages = [f"needs {needed:,} B of the chip's own memory, which has {available:,} B"]
    if shortages:
        raise ChipTooSmall(compiled, *shortages)


def find_chip(task: CompileTask, compiled: Compiled, vendor_run: Ran | None) -> Chip | None:
    """Describe the vendor's chip for a module's manifest; None for an ordinary CPU target.

    `vendor_run` is the report of the vendor's simulator, if that has run the module.
    """
    if vendor_run is None:
        name = task.target.vendor_chip
        return Chip(name=name, resources=compiled.resources) if name else None
    return Chip(
        name=task.target.vendor_chip or task.target.accelerator,
        run_by=f"{compiled.compiler} {compiled.version}",
        cycles=vendor_run.cycles,
        cycle_level=None if vendor_run.cycles is None else vendor_run.cycle_level,
        clock_hz=vendor_run.clock_hz,
        resources=compiled.resources,
    )


def reported_footprint(
    library: Library, compiled: Compiled, target: CapabilityClass, vendor_run: Ran
) -> Footprint:
    """Return the sizes of the firmware as the compiler states them, or else of its objects.

    Raises:
        ModuleDoesNotFit: the board has less.
        CompilerCrashed: the sizes are impossible.
    """
    if vendor_run.flash_bytes is None or vendor_run.ram_bytes is None:
        return object_footprint(library, compiled, target)
    arena = compiled.arena.size
    if vendor_run.ram_bytes < arena:
        raise CompilerCrashed(
            f"{compiled.compiler}: its 'run' step reports less RAM than the arena alone takes"
        )
    # Describe the stated sizes as the sections of a linked program. The zeros are their addresses.
    sections = (
        Section(
            ".text", 0, 0, vendor_run.flash_bytes, writable=False, stored=True, executable=True
        ),
        Section(
            ".bss",
            0,
            0,
            vendor_run.ram_bytes - arena,
            writable=True,
            stored=False,
            executable=False,
        ),
        Section(ARENA, 0, 0, arena, writable=True, stored=False, executable=False),
    )
    weights = min(max(compiled.weight_bytes, 0), vendor_run.flash_bytes)
    linked = Sizes(sections, arena, ModuleBytes(vendor_run.flash_bytes - weights, weights))
    footprint = footprint_of(linked, default_placement(target), target)
    footprint = footprint.model_copy(update={"level": Level(vendor_run.size_level)})
    if reasons := overflow_reasons(footprint, target):
        raise ModuleDoesNotFit(footprint, *reasons)
    return footprint
