"""Finds the family of kernels for a target, and what its scalar instructions can do."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import ESP32_P4, CapabilityClass, Core, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.esp32_p4 import can_verify_vector_unit
from tinymlaas.targets.xtensa import runs_on_xtensa


class Family(StrEnum):
    """PLAIN: C that any core runs. DSP: Arm's 16-bit dual MAC. MVE: Helium vectors."""

    PLAIN = "plain"
    DSP = "dsp"
    MVE = "mve"


@dataclass(frozen=True)
class Isa:
    """What kernels need to know about an instruction set.

    Attributes:
        family: Whether it has Helium, Arm's DSP extension, or neither.
        long_multiply: Whether 32 × 32 → 64 bits takes one or two instructions.
        registers: How many registers an inner loop may use.
        signed_loads: Whether a signed byte loads in one instruction at any offset.
        dual_issue: Whether a load and a multiplication run in the same cycle; set only in the DSP
            family.
        mac16: Whether it has Xtensa's MAC16 unit; set only if this machine can verify its assembly.
        rv32: Whether it is 32-bit RISC-V, which has many registers but no multiply-accumulate.
        pie: Whether it has the ESP32-S3's vector unit; set only together with `mac16`.
        p4_pie: Whether it has the ESP32-P4's vector unit; set only if this machine can verify it.
    """

    family: Family
    long_multiply: bool
    registers: int
    signed_loads: bool
    dual_issue: bool
    mac16: bool = False
    rv32: bool = False
    pie: bool = False
    p4_pie: bool = False

    @property
    def has_vector_unit(self) -> bool:
        """Whether kernels may use the vector unit of an ESP32-S3 or P4."""
        return self.pie or self.p4_pie


def isa_of(target: CapabilityClass) -> Isa:
    """Return the instruction set of `target`."""
    core = record_of(target.core)
    family = (
        Family.MVE if target.mve is not Mve.NONE else Family.DSP if target.dsp else Family.PLAIN
    )
    dual_issue = core.dual_issue and family is Family.DSP
    mac16 = runs_on_xtensa(target)
    rv32 = core.family is CoreFamily.RV32 and not mac16
    # PIE is Espressif's name for the vector unit. Only a core that has it names, in `without_pie`,
    # the core whose kernels it takes otherwise.
    pie = mac16 and bool(core.without_pie)
    return Isa(
        family=family,
        long_multiply=core.long_multiply,
        registers=core.loop_registers,
        signed_loads=core.signed_loads,
        dual_issue=dual_issue,
        mac16=mac16,
        rv32=rv32,
        pie=pie,
        p4_pie=can_verify_vector_unit(target),
    )


def without_vector_unit(target: CapabilityClass) -> CapabilityClass:
    """Return the target whose kernels an ESP32-S3 or P4 takes if it may not use its vector unit."""
    if target.cpu == ESP32_P4:
        return target.model_copy(update={"cpu": ""})
    if not isa_of(target).pie:
        return target
    return target.model_copy(update={"core": Core(record_of(target.core).without_pie)})


def choose_kernel_target(target: CapabilityClass, switches: Switches) -> CapabilityClass:
    """Return `target`, without its vector unit if the options rule that out.

    Each vector kernel of the ESP32-P4 holds two encodings of its assembly, and plain C as well. So
    they are not for a small module.
    """
    keeps_vector_unit = switches.vector_unit and (switches.for_speed or target.cpu != ESP32_P4)
    return target if keeps_vector_unit else without_vector_unit(target)
