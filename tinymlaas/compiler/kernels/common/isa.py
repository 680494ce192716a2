"""Finds the family of kernels for a target, and what its scalar instructions can do."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.xtensa import runs_on_xtensa


class Family(StrEnum):
    """PLAIN: C that any core runs. DSP: Arm's 16-bit dual MAC. MVE: Helium vectors."""

    PLAIN = "plain"
    DSP = "dsp"
    MVE = "mve"


@dataclass(frozen=True)
class Isa:
    """What kernels need to know about an instruction set; `CoreRecord` explains the fields."""

    family: Family
    long_multiply: bool
    registers: int
    signed_loads: bool
    dual_issue: bool
    mac16: bool = False  # Xtensa's MAC16 unit; set only if this machine can verify its assembly
    rv32: bool = False  # 32-bit RISC-V, which has many registers but no multiply-accumulate


def isa_of(target: CapabilityClass) -> Isa:
    """Return the instruction set of `target`."""
    core = record_of(target.core)
    family = (
        Family.MVE if target.mve is not Mve.NONE else Family.DSP if target.dsp else Family.PLAIN
    )
    paired = core.dual_issue and family is Family.DSP
    mac16 = runs_on_xtensa(target)
    rv32 = core.family is CoreFamily.RV32 and not mac16
    return Isa(
        family, core.long_multiply, core.loop_registers, core.signed_loads, paired, mac16, rv32
    )
