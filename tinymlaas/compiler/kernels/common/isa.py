"""Finds the family of kernels for a target, and what its scalar instructions can do."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from tinymlaas.contract.device import CapabilityClass, Core, Mve


class Family(StrEnum):
    """PLAIN: C that any core runs. DSP: Arm's 16-bit dual MAC. MVE: Helium vectors."""

    PLAIN = "plain"
    DSP = "dsp"
    MVE = "mve"


@dataclass(frozen=True)
class Isa:
    """What kernels need to know about an instruction set.

    `long_multiply`: a 32 × 32 → 64 bit multiply is one or two instructions. `registers`: the number
    of values that an inner loop may hold. `signed_loads`: a signed byte loads in one instruction
    at any offset. `dual_issue`: a load and a multiplication run in the same cycle.
    """

    family: Family
    long_multiply: bool
    registers: int
    signed_loads: bool
    dual_issue: bool = False


_DSP = Isa(Family.DSP, long_multiply=True, registers=12, signed_loads=True)
_MVE = Isa(Family.MVE, long_multiply=True, registers=12, signed_loads=True)
_THUMB1 = Isa(Family.PLAIN, long_multiply=False, registers=8, signed_loads=False)
_THUMB2 = Isa(Family.PLAIN, long_multiply=True, registers=12, signed_loads=True)
_RISCV = Isa(Family.PLAIN, long_multiply=True, registers=24, signed_loads=True)
_SMALL = Isa(Family.PLAIN, long_multiply=False, registers=4, signed_loads=True)
_HOST = Isa(Family.PLAIN, long_multiply=True, registers=12, signed_loads=True)

_PLAIN = {
    Core.CORTEX_M0: _THUMB1,
    Core.CORTEX_M0PLUS: _THUMB1,
    Core.RV32IMAC: _RISCV,
    Core.RV32IMC: _RISCV,
    Core.RV64GC: _RISCV,
    Core.RV64GCV: _RISCV,
    Core.AVR: _SMALL,
    Core.MSP430: _SMALL,
    Core.HOST: _HOST,
}


def isa_of(target: CapabilityClass) -> Isa:
    """Return the instruction set of `target`."""
    if target.mve is not Mve.NONE:
        return _MVE
    if target.dsp:
        return replace(_DSP, dual_issue=target.core is Core.CORTEX_M7)
    return _PLAIN.get(target.core, _THUMB2)
