"""Lays out the lists of boards and compilers."""

from __future__ import annotations

from collections.abc import Iterable

from rich import box
from rich.console import Group, RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable, label_value_table
from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import one_line
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.stand_in import OTHER_CORE, XTENSA_MACHINE
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.unused_npus import find_unused_npu
from tinymlaas.targets.xtensa import runs_on_xtensa


def boards_table(profiles: Iterable[DeviceProfile]) -> UncutTable:
    """Return the table of known boards for `tinymlaas boards`."""
    table = UncutTable(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 0))
    table.add_column("name")
    table.add_column("MCU")
    table.add_column("core")
    for heading in ("MHz", "flash KiB", "RAM KiB"):
        table.add_column(heading, justify="right")
    table.add_column("simulator")
    for profile in profiles:
        capability = profile.capability_class()
        sizes = [capability.capacity(kind) for kind in (MemoryKind.FLASH, MemoryKind.RAM)]
        # An AVR simulator's name ends in the chip, which the column "MCU" shows already.
        simulator, _, _ = (profile.simulator or "–").partition("-atmega")
        # Without tools for Xtensa, such a module's C is checked on a RISC-V core instead.
        stood_in = record_of(profile.core).source_only and not runs_on_xtensa(capability)
        table.add_row(
            profile.name,
            profile.mcu,
            str(profile.core),
            "–" if profile.clock_hz is None else f"{profile.clock_hz / 1e6:g}",
            *("–" if size is None else f"{size / 1024:,g}" for size in sizes),
            "RV32-stand-in" if stood_in else simulator,
        )
    return table


def unused_npu_lines(profiles: Iterable[DeviceProfile]) -> list[str]:
    """Return a line for each board whose modules leave its NPU idle."""
    board_npus = ((profile.name, find_unused_npu(profile)) for profile in profiles)
    return [f"NPU not used: {name} ({npu})" for name, npu in board_npus if npu]


def board_details_table(profile: DeviceProfile) -> UncutTable:
    """Return a table of all facts in one board's profile, for `tinymlaas boards show`."""
    table = label_value_table(profile.title)
    table.add_row("name", profile.name)
    table.add_row("MCU", f"{profile.mcu} ({profile.vendor})")
    table.add_row("core", f"{profile.core} {profile.cpu}".strip())
    extensions = f"FPU {profile.fpu}, DSP {'yes' if profile.dsp else 'no'}, MVE {profile.mve}"
    table.add_row("extensions", f"{extensions}, float ABI {profile.float_abi}")
    if profile.clock_hz is not None:
        table.add_row("clock", f"{profile.clock_hz / 1e6:g} MHz")
    if profile.accelerator:
        hertz = profile.accelerator_clock_hz
        table.add_row(
            "accelerator", profile.accelerator + (f", {hertz / 1e6:g} MHz" if hertz else "")
        )
    if npu := find_unused_npu(profile):
        table.add_row("accelerator", f"{npu}, not used: modules run on the CPU")
    for key, value in (profile.chip or {}).items():
        table.add_row(f"chip {key}", Text(one_line(str(value))))
    if (timing := profile.timing) is not None:
        table.add_row("wait states", f"{timing.wait_states} for {timing.line_bytes} bytes of flash")
        if timing.milliwatts is not None:
            source = timing.milliwatts_source or "no source given"
            table.add_row("power", Text(f"{timing.milliwatts:g} mW ({source})"))
    for region in profile.memory:
        address_range = f"{region.origin:#010x} … {region.origin + region.length - 1:#010x}"
        table.add_row(
            f"{region.kind} {region.name}", f"{address_range}, {region.length / 1024:g} KiB"
        )
    if (flash := profile.flash) is not None:
        erased = (
            f"erased in pages of {flash.pages[-1]:,} B, written in units of {flash.write_bytes} B"
        )
        table.add_row("flash pages", f"{erased}, with ECC" if flash.ecc else erased)
    table.add_row("peripherals", ", ".join(profile.peripherals) or "–")
    table.add_row("RTOSes", ", ".join(profile.rtoses) or "–")
    simulator = profile.simulator or "none: modules are linked, not run"
    if profile.capability_class().custom_core:
        simulator = "its compiler's own, if that has one"
    if record_of(profile.core).source_only:
        machine = XTENSA_MACHINE if runs_on_xtensa(profile.capability_class()) else OTHER_CORE
        simulator = f"{machine}: modules are source"
    table.add_row("simulator", simulator)
    table.add_row("datasheet", profile.datasheet)
    return table


def compilers_table(
    compilers: Iterable[tuple[CompilerDescription, str]],
    missing: dict[str, str],
    sources: dict[str, tuple[str, ...]] | None = None,
) -> RenderableType:
    """Lay out each compiler's kernels, cores and operators, and why some cannot be used.

    `compilers` pairs each description with where the compiler comes from. By a compiler's name,
    `missing` has the reason why it cannot be used, and `sources` has lines on its sources.
    """
    parts: list[RenderableType] = []
    for description, origin in compilers:
        facts = label_value_table("")
        facts.add_row(description.name, f"{description.version}, {origin}")
        for line in (sources or {}).get(description.name, ()):
            facts.add_row("  sources", Text(line))
        facts.add_row("  kernels", ", ".join(description.all_kernels))
        facts.add_row("  cores", ", ".join(description.all_cores))
        if chips := (*description.accelerators, *description.custom_cores):
            facts.add_row("  for", ", ".join(chips))
        for format in dict.fromkeys(support.format for support in description.operators):
            by_type: dict[str, set[str]] = {}  # exact operators and others are listed apart
            for support in description.operators:
                if support.format is format:
                    by_type.setdefault(support.dtype, set()).update(support.operators)
            counts = (f"{len(names)} {dtype}" for dtype, names in by_type.items())
            facts.add_row("  operators", f"{format}: {', '.join(counts)}")
        for rule in description.sits_out or ():
            facts.add_row("  sits out", Text(rule.why))
        parts.append(facts)
    for name, reason in sorted(missing.items()):
        parts.append(Text(f"{name}: cannot be used: {reason}", style="dim"))
    return Group(*parts)
