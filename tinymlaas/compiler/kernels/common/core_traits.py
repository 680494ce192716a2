"""What a core and the options allow the kernels of floats, trees and front ends to use."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from tinymlaas.compiler.kernels.common.isa import isa_of
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Fpu, MemoryRegion, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.targets.xtensa import runs_on_xtensa


@dataclass(frozen=True)
class CoreTraits:
    """The properties of a target core that decide how float kernels are tiled and unrolled."""

    soft_float: bool  # has no FPU
    vfp: bool  # has Arm's FPU, which loads many registers at once
    dsp: bool  # has Arm's DSP extension
    tiled: bool  # loops may be tiled and unrolled, which takes flash
    flash: str  # the C qualifier of a pointer to weights: "NN_FLASH " on AVR, otherwise empty
    helium: bool = False  # vectors of floats
    scalar_arm: bool = False  # a Cortex-M with an FPU but without Helium float vectors
    # The core can start two instructions in one cycle.
    dual_issue: bool = False
    may_fuse: bool = True  # the user has not forbidden fused multiply-adds
    # Which multiply-add is written in assembly. If empty, it is plain C and compiler flags decide.
    multiply_add: Literal["fused", "unfused", ""] = ""
    small: bool = False  # has 16-bit pointers
    # The flash and the RAM of the board.
    memory: Sequence[MemoryRegion] = ()
    rounds_votes: bool = False  # a forest's probabilities may be added as integers
    for_speed: bool = False  # a kernel may take more flash and stack to save time
    integer_helium: bool = False  # has Helium, with or without vectors of floats
    xtensa_fpu: bool = False  # set only if this machine can verify its assembly
    # The module runs under an operating system, and not on a microcontroller.
    hosted: bool = False
    pie: bool = False  # may use the ESP32-S3's vector unit

    @staticmethod
    def of(target: CapabilityClass, switches: Switches) -> CoreTraits:
        """Describe `target` for the float kernels; for the objective ``flash`` nothing
        is unrolled.
        """
        fpu = target.fpu is not Fpu.NONE
        tiled = switches.objective != "flash"
        host = target.core.hosted
        core = record_of(target.core)
        scalar_arm = fpu and tiled and bool(core.thumb) and target.mve is not Mve.FLOAT
        multiply_add: Literal["fused", "unfused", ""] = ""
        if scalar_arm and switches.allows_fused_multiply_add(target.core):
            multiply_add = "fused"
        elif scalar_arm and core.slow_fma:  # the others would wait for each product
            multiply_add = "unfused"
        return CoreTraits(
            soft_float=not (fpu or host),
            vfp=fpu and tiled and not host,
            dsp=target.dsp,
            tiled=tiled,
            flash="NN_FLASH " if family_of(target.core) is CoreFamily.AVR else "",
            helium=tiled and target.mve is Mve.FLOAT,
            scalar_arm=scalar_arm,
            dual_issue=core.dual_issue,
            may_fuse=switches.fma is not False,
            multiply_add=multiply_add,
            small=core.small,
            memory=target.memory,
            rounds_votes=switches.is_on("specialise"),
            for_speed=switches.for_speed and switches.is_on("specialise"),
            integer_helium=target.mve is not Mve.NONE,
            xtensa_fpu=tiled and runs_on_xtensa(target),
            hosted=host,
            pie=isa_of(target).pie and switches.vector_unit,
        )

    @property
    def library_headers(self) -> tuple[str, ...]:
        """The kernel library headers that the float matrix products need on this core."""
        if self.xtensa_fpu:
            return ("nn_xtensa_fpu.h",)
        return ("nn_vfp.h",) if self.scalar_arm else ("nn_f32.h",)
