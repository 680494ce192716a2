"""Finds what an exported module requires of the firmware and of its compiler."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.contract.compiler_names import ALIGNED_ONLY_FLAG, FAST_REGION, OWN_KERNELS_MARK
from tinymlaas.contract.device import Fpu, MemoryRegion, Mve
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.targets.cores import record_of

# A string, which the weights may be, is matched so that it cannot begin a comment.
_NOT_CODE = re.compile(rb'"[^"\\\n]*(?:\\.[^"\\\n]*)*"|/\*.*?\*/|//[^\n]*', re.DOTALL)
_FLOAT_TYPE = re.compile(rb"\b(?:float|double)\b")
_NEEDS_ALL_REGISTERS = re.compile(rb"#ifdef TK_(?:ALL_REGISTERS|ANY_ADDRESS)\n")
_FAST_BUFFER = re.compile(rb"\nstatic _Alignas\(16\) uint8_t (\w+_fast)\[")
# The functions that compilers expand in place, unless -fno-builtin or -ffreestanding is given.
_BUILTINS = {"string.h": ("memcpy", "memset"), "math.h": ("fabsf", "sqrtf", "fmaf", "copysignf")}


@dataclass(frozen=True)
class Requirements:
    """What an exported module requires of the firmware.

    `floats`: its sources compute with floats. `fpu`: its library may use the registers of the FPU,
    as gcc does even for integers. `unaligned`: it may access words at any address.
    `all_registers`: it has assembly that leaves no register to the firmware. `fast_region` is the
    RAM for its fast buffer, if it has one.
    """

    floats: bool
    fpu: bool
    unaligned: bool
    all_registers: bool
    fast_region: MemoryRegion | None


@dataclass(frozen=True)
class MemoryCheck:
    """Whether a module `fits` as a build system lays it out, and a `note` if that is unusual."""

    note: str = ""
    fits: bool = True


def find_requirements(manifest: ModuleManifest, sources: Mapping[str, bytes]) -> Requirements:
    """Return the requirements of a module with these C `sources`; it has none if it is not C."""
    target = manifest.target
    texts = sources.values()
    fast = manifest.compiler.options.get(FAST_REGION)
    if not any(map(_FAST_BUFFER.search, texts)):
        fast = None
    aligned_only = ALIGNED_ONLY_FLAG in manifest.compiler.cflags
    return Requirements(
        floats=any(_FLOAT_TYPE.search(_NOT_CODE.sub(b"", text)) for text in texts),
        fpu=not target.core.hosted and (target.fpu is not Fpu.NONE or target.mve is not Mve.NONE),
        # Cores with Thumb-2 allow unaligned accesses.
        unaligned=record_of(target.core).thumb == 2 and not aligned_only,
        all_registers=any(map(_NEEDS_ALL_REGISTERS.search, texts)),
        fast_region=next((region for region in target.memory if region.name == fast), None),
    )


def describe_unit(name: str, file: str, sources: Mapping[str, bytes]) -> dict[str, object]:
    """Return the variables for the text before and after `file`, a C file of the module `name`.

    The interface is ``NAME_module.c``. The variable ``reports`` is true for exactly one of the
    other files, so that the compiler's flags are reported on only once.
    """
    text = sources[file]
    interface = f"{name}_module.c"
    units = [
        source_path
        for source_path in sources
        if source_path.endswith(".c") and source_path != interface
    ]
    first = f"{name}_model.c" if f"{name}_model.c" in units else units[0]
    # A kernel library calls these functions in its headers.
    searched_texts = [
        text,
        *(content for path, content in sources.items() if not path.endswith(".c")),
    ]
    builtins = {
        header: functions
        for header, functions in _BUILTINS.items()
        if file != interface
        and any(f"#include <{header}>".encode() in source for source in searched_texts)
    }
    buffer = _FAST_BUFFER.search(text)
    return {
        "is_interface": file == interface,
        "reports": file == first,
        "has_own_kernels": OWN_KERNELS_MARK.encode() in sources[first],
        "builtins": builtins,
        "fast_buffer": buffer and buffer[1].decode(),
    }
