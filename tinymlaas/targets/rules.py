"""Checks the rules that a device profile must meet beyond the types of its fields.

Each rule looks at the values that are well formed and yields the path and the text of every
mistake it finds; a value that is malformed is None here and has been reported already.

A *hosted* core runs its code in a process, as on Linux, so it needs no clock and no memory map.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from dataclasses import dataclass

from tinymlaas.contract.accelerators import COMPILER_OF, ETHOS_U, GPU
from tinymlaas.contract.device import Core, Counter, FloatAbi, Fpu, MemoryKind, MemoryRegion, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import RECORDS, cores_in_families, family_of, record_of
from tinymlaas.targets.toml_lines import KeyPath

Found = Iterator[tuple[KeyPath, str]]

# The bare-metal families whose profiles may choose another float ABI than the soft one.
_TWO_ABIS = (CoreFamily.CORTEX_M, CoreFamily.CUSTOM)
_MACHINES = sorted({name for record in RECORDS for name in record.machine_names})


@dataclass(frozen=True)
class ProfileValues:
    """The valid values of a board profile under validation; None where one is malformed.

    Attributes:
        core: The CPU core.
        cpu: The compiler's name for the chip or for a custom core.
        fpu: The precision of the FPU.
        dsp: Whether the core has the DSP extension.
        mve: The kind of its vector extension, MVE.
        float_abi: How floats are passed to functions.
        clock_given: Whether there is a clock at all.
        simulator: The name of the simulated machine.
        regions: The memory regions that are well formed, each after its position in the file.
        complete: Whether `regions` are all that the file has.
        accelerator: The name of the board's accelerator.
        chip_given: Whether the file has a table ``[chip]``.
        counter: The chip's kind of cycle counter.
    """

    core: Core | None
    cpu: str | None
    fpu: Fpu | None
    dsp: bool | None
    mve: Mve | None
    float_abi: FloatAbi | None
    clock_given: bool
    simulator: str | None
    regions: tuple[tuple[int, MemoryRegion], ...]
    complete: bool
    accelerator: str | None = None
    chip_given: bool = False
    counter: Counter | None = None


def find_violations(facts: ProfileValues) -> Found:
    """Yield the key and an error message for each rule that a board profile violates."""
    if facts.core is not None:
        yield from _check_extensions(facts, facts.core)
        yield from _check_cpu(facts, facts.core)
        if facts.counter is Counter.ESPRESSIF and family_of(facts.core) is not CoreFamily.RV32:
            yield (
                ("counter",),
                f"only Espressif's RISC-V chips have this counter; remove it for {facts.core}",
            )
        yield from _check_address_space(facts, facts.core)
        yield from _check_memory_kinds(facts, facts.core)
        if not facts.clock_given and not facts.core.hosted:
            yield ("clock_hz",), "required key is missing"
    yield from _check_float_abi(facts)
    yield from _check_simulator(facts)
    yield from _check_overlaps(facts)
    yield from _check_accelerator(facts)


def _check_accelerator(facts: ProfileValues) -> Found:
    name = facts.accelerator
    custom = facts.core is None or family_of(facts.core) is CoreFamily.CUSTOM
    if facts.chip_given and name == "" and not custom:
        yield ("chip",), "is for the compiler of an accelerator or a custom core; there is none"
    # Any other name is a vendor's.
    if name and name not in COMPILER_OF and name.startswith("ethos"):
        yield ("accelerator",), f'there is no "{name}"; known: {", ".join(COMPILER_OF)}'
    elif name in ETHOS_U and facts.core not in (None, *cores_in_families(CoreFamily.CORTEX_M)):
        yield ("accelerator",), f"Arm's driver for an Ethos-U needs a Cortex-M, not {facts.core}"
    elif name == GPU and facts.core not in (None, Core.HOST):
        yield ("accelerator",), 'a GPU module is source for any machine: write core = "host"'


def _check_extensions(facts: ProfileValues, core: Core) -> Found:
    record = record_of(core)
    fpus = set(Fpu) if core.hosted else {Fpu.NONE, *record.fpus}
    if record.always_fpu:
        fpus.remove(Fpu.NONE)
    if facts.fpu is not None and facts.fpu not in fpus:
        choice = " or ".join(f'"{fpu}"' for fpu in Fpu if fpu in fpus)
        yield ("fpu",), f'a {core} has no "{facts.fpu}" FPU; it must be {choice}'
    if facts.dsp is not None and facts.dsp not in record.dsp:
        has = "does not have" if facts.dsp else "always has"
        yield ("dsp",), f"a {core} {has} the DSP extension"
    if facts.mve not in (None, Mve.NONE) and not record.mve:
        mve_cores = " and ".join(core_record.name for core_record in RECORDS if core_record.mve)
        yield ("mve",), f"a {core} does not have MVE; of the cores known only {mve_cores} does"
    if facts.mve is Mve.FLOAT and facts.fpu is Fpu.NONE:
        yield ("mve",), "floating-point MVE needs an FPU, and fpu is none"


def _check_float_abi(facts: ProfileValues) -> Found:
    if facts.core and record_of(facts.core).always_fpu:
        if facts.float_abi not in (None, FloatAbi.HARD):
            yield ("float_abi",), f"code for {facts.core} is built with the hard ABI (ilp32f) only"
        return
    if facts.float_abi in (None, FloatAbi.SOFT):
        return
    if facts.core and not facts.core.hosted and family_of(facts.core) not in _TWO_ABIS:
        yield ("float_abi",), f"code for {facts.core} is built with the soft ABI only"
    elif facts.fpu is Fpu.NONE and facts.mve in (None, Mve.NONE):
        yield ("float_abi",), f"the {facts.float_abi} ABI needs an FPU, and fpu is none"


def _check_cpu(facts: ProfileValues, core: Core) -> Found:
    if facts.cpu is None:
        return
    if family_of(core) is CoreFamily.CUSTOM:
        if not re.fullmatch("[a-z0-9][a-z0-9-]{0,31}", facts.cpu):
            yield ("cpu",), 'a custom core needs the name that its compiler knows: cpu = "acme-dsp"'
        return
    # A `small` core has a 16-bit int, as an AVR or an MSP430 does.
    if record_of(core).small and not facts.cpu:
        yield ("cpu",), f"a board with an {core} core must name gcc's -mmcu name, as in {_EXAMPLE}"
    if not record_of(core).small and facts.cpu:
        small = " and ".join(record.name for record in RECORDS if record.small)
        yield ("cpu",), f"only {small} boards name a cpu; remove it for {core}"


_EXAMPLE = 'cpu = "atmega2560"'


def _check_address_space(facts: ProfileValues, core: Core) -> Found:
    record = record_of(core)
    for index, region in facts.regions:
        space = record.flash_space if region.kind is MemoryKind.FLASH else record.ram_space
        end = region.origin + region.length
        if end > space:
            yield (
                ("memory", index, "length"),
                f"{region.name} ends at {end:#x}, beyond the {space:#x} bytes a {core} addresses",
            )


def _check_memory_kinds(facts: ProfileValues, core: Core) -> Found:
    if core.hosted and core is not Core.HOST and facts.regions:
        yield ("memory",), f"{core} has no memory map: leave it out, and limit with --max-ram"
    if not facts.complete or core.hosted:
        return
    for kind in MemoryKind:
        if all(region.kind is not kind for _, region in facts.regions):
            yield ("memory",), f'no memory region of kind "{kind}"'


def _check_overlaps(facts: ProfileValues) -> Found:
    for position, (index, region) in enumerate(facts.regions):
        for _, other in facts.regions[:position]:
            if region.name == other.name:
                yield ("memory", index, "name"), f'two regions are called "{region.name}"'
            if _regions_overlap(region, other, facts.core):
                yield (
                    ("memory", index, "origin"),
                    f"{_format_region_range(region)} overlaps {_format_region_range(other)}",
                )


def _regions_overlap(region: MemoryRegion, other: MemoryRegion, core: Core | None) -> bool:
    if (
        core
        and family_of(core) in (CoreFamily.AVR, CoreFamily.CUSTOM)
        and region.kind is not other.kind
    ):
        return False  # program and data may have address spaces of their own
    return (
        region.origin < other.origin + other.length and other.origin < region.origin + region.length
    )


def _format_region_range(region: MemoryRegion) -> str:
    return f"{region.name} ({region.origin:#x} to {region.origin + region.length - 1:#x})"


def _check_simulator(facts: ProfileValues) -> Found:
    if facts.simulator is None:
        return
    if facts.simulator not in _MACHINES:
        near = difflib.get_close_matches(facts.simulator, _MACHINES, n=3)
        hint = f"did you mean {', '.join(near)}?" if near else f"known: {', '.join(_MACHINES)}"
        yield ("simulator",), f'there is no simulated machine "{facts.simulator}"; {hint}'
    elif facts.core and facts.simulator not in (
        core_machines := record_of(facts.core).machine_names
    ):
        machines = ", ".join(core_machines) or "none; leave the key out"
        yield (
            ("simulator",),
            f"{facts.simulator} does not run {facts.core} code; machines that do: {machines}",
        )
