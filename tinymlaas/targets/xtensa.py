"""Decides whether a module for an ESP32 is checked on Xtensa, or on an RV32 core in its place.

A module for an Xtensa core is delivered as C source for Espressif's compiler. To verify that C, we
build and run it with clang and QEMU for Xtensa. If those are missing, or clang cannot compile it,
a RISC-V core is the *stand-in*. That checks the results, but gives no time.
"""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Core, Fpu
from tinymlaas.contract.module.stand_in import (
    AS_SOURCE,
    REJECTED_BY_CLANG,
    WITHOUT_MAC16_KERNELS,
    WITHOUT_VECTOR_KERNELS,
)
from tinymlaas.system import tool_paths
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import RECORDS, XTENSA_LIBC, family_of, record_of

_ELF = b"\x7fELF"
_MACHINE_AT = 18  # e_machine in an ELF header
_EM_XTENSA = 94


def tools_installed() -> bool:
    """Return whether this machine can compile, link and run code for Xtensa."""
    return _tools_found(os.environ.get("PATH"), os.environ.get(tool_paths.VARIABLE))


@cache  # this is called for every layer; the arguments serve only as the cache's key
def _tools_found(_path: str | None, _toolchains: str | None) -> bool:
    record = next(core_record for core_record in RECORDS if core_record.family is CoreFamily.XTENSA)
    needed = (record.tools.compiler, f"{record.tools.prefix}gcc", record.machines[0].emulator)
    return all(map(tool_paths.find_tool, needed)) and Path(XTENSA_LIBC, "lib/libm.a").is_file()


def runs_on_xtensa(target: CapabilityClass) -> bool:
    """Return whether modules for `target` are built and run as Xtensa code on this machine.

    Those for the ESP32-S2 never are: it has neither the FPU nor the MAC16 unit that they use.
    """
    is_xtensa_with_fpu = family_of(target.core) is CoreFamily.XTENSA and target.fpu is not Fpu.NONE
    return is_xtensa_with_fpu and tools_installed()


def explain_stand_in(target: CapabilityClass) -> str:
    """Return the note for a module that was checked on RV32, with what the Xtensa tools add."""
    # With the Xtensa tools installed, the stand-in is used only if clang has failed on the module.
    if runs_on_xtensa(target):
        return REJECTED_BY_CLANG
    # `AS_SOURCE` says that the module is C source, checked on RV32, with estimated sizes.
    if target.fpu is Fpu.NONE:  # the tools would not help an ESP32-S2
        return AS_SOURCE
    record = record_of(target.core)
    # `without_pie` is a core's name, and is set only if this core has PIE, the S3's vector unit.
    kernels = WITHOUT_VECTOR_KERNELS if record.without_pie else WITHOUT_MAC16_KERNELS
    return (
        f"{AS_SOURCE}. {kernels}. To get them and a time, install the tools for Xtensa on the "
        "machine that compiles, and compile again. "
        f"On Debian: apt-get install {record.tools.packages}"
    )


def rv32_stand_in_target(target: CapabilityClass) -> CapabilityClass:
    """Return the RV32 target that stands in for an Xtensa one, and any other target unchanged."""
    if family_of(target.core) is not CoreFamily.XTENSA:
        return target
    core = Core(record_of(target.core).stand_in)
    return target.model_copy(update={"core": core, "fpu": Fpu.NONE})


def target_of_library(target: CapabilityClass, library: bytes) -> CapabilityClass:
    """Return the target that `library` was compiled for: `target`, or Xtensa's RV32 stand-in."""
    if family_of(target.core) is not CoreFamily.XTENSA:
        return target
    offset = library.find(_ELF) + _MACHINE_AT
    machine = int.from_bytes(library[offset : offset + 2], "little")
    return target if machine == _EM_XTENSA else rv32_stand_in_target(target)
