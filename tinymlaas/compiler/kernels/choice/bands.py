"""Decides which matrices are stored and computed as their bands.

A row's band is the run of columns outside which its weights are zero.

A band is summed by a simple loop, while a full matrix has tiles or vectors. So the faster a core's
dense kernels are, the narrower the bands must be.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod
from typing import NamedTuple

from tinymlaas.compiler.kernels.banded.products import choose_family
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import generic_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.layers.banded import BandedLayer, BandedProduct
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.banded import to_banded_step


class _Cycles(NamedTuple):
    """What a kernel takes for a multiply-accumulate, for a result, and for an input."""

    mac: float
    result: float
    input: float = 0

    def add_up(self, macs: int, layer: BandedProduct) -> float:
        """Return the cycles for one vector, which needs so many `macs`."""
        return self.mac * macs + self.result * layer.channels + self.input * layer.vectors.depth


_CODE_BYTES = 384  # of a banded kernel, which no other layer shares
_WAIT_CYCLES = 2  # the least for a byte from serial flash
# The full kernels are given their best cycles, so that in a doubtful case the matrix stays full.
# The keys are the core's instructions: plain C, Arm's DSP extension, or Helium.
_INT8_BANDS = {Family.PLAIN: _Cycles(6, 45), Family.DSP: _Cycles(4, 45), Family.MVE: _Cycles(1, 45)}
_INT8_FULL = {
    Family.PLAIN: _Cycles(1.6, 20),
    Family.DSP: _Cycles(1.0, 8),
    Family.MVE: _Cycles(0.18, 2),
}
# A full int8 matrix times a single vector.
_HELIUM_ONE_ROW = _Cycles(0.23, 15)
_INT8_VECTORS = _Cycles(0.06, 6)  # of the ESP32-S3, and SIMD units
_INT8_P4_VECTORS = _Cycles(0.07, 10)
_FLOAT_BANDS = _Cycles(7, 22, 5)
_FLOAT_FULL = _Cycles(1.8, 3)
_FLOAT_VECTORS = _Cycles(0.45, 1)
# Without an FPU: bands in software floats, and a full matrix in integer arithmetic.
_SOFT_FLOAT_BANDS = _Cycles(90, 20, 8)
_FLOAT_IN_INTEGERS = _Cycles(7, 90, 20)


def with_banded_layers(program: Program, context: KernelContext) -> Program:
    """Return `program` with a banded layer wherever that serves the objective; else `program`."""
    if context.updatable or not context.switches.is_on("special-cases"):
        return program
    weight_bytes = sum(_count_matrix_bytes(program, step) for step in program.steps)
    # If the weights outgrow the flash's cache, each byte saved also saves the wait for it.
    waits_for_flash = context.switches.outgrows_flash_cache(weight_bytes)

    def choose(step: Step) -> Step:
        banded = to_banded_step(program, step)
        if banded is None or not isinstance(banded.layer, BandedProduct):
            return step
        saved_bytes = _count_full_bytes(program, step, context)
        saved_bytes -= generic_kernel(banded.layer, "bands", context).constant_bytes
        if saved_bytes <= _CODE_BYTES:
            return step
        saved_cycles = _count_saved_cycles(step, banded.layer, context)
        saved_cycles += _WAIT_CYCLES * saved_bytes if waits_for_flash else 0
        return banded if context.saves_flash or saved_cycles > 0 else step

    steps = tuple(map(choose, program.steps))
    return program if steps == program.steps else replace(program, steps=steps)


def _count_matrix_bytes(program: Program, step: Step) -> int:
    """Return the bytes of a step's weights and constant operands, as the model has them."""
    operands = (program.values[number] for number in step.inputs)
    weight_bytes = int(getattr(getattr(step.layer, "weights", None), "nbytes", 0))
    return weight_bytes + sum(value.nbytes for value in operands if value.data is not None)


def _count_full_bytes(program: Program, step: Step, context: KernelContext) -> int:
    if isinstance(step.layer, ConvF32Layer):  # it may be stored as int8, float16 or sparse rows
        return generic_kernel(step.layer, "full", context).constant_bytes
    return _count_matrix_bytes(program, step)


def _count_saved_cycles(step: Step, layer: BandedProduct, context: KernelContext) -> float:
    """Estimate the cycles that the banded `layer` saves over the full matrix of `step`.

    The result is negative if the bands are slower.
    """
    traits = context.traits
    has_simd = KernelFamily.SIMD.runs_on(context)
    int8_full = _INT8_VECTORS if has_simd or traits.pie else _INT8_FULL[context.isa.family]
    # `pie` and `p4_pie` are the vector units of the ESP32-S3 and of the ESP32-P4.
    if context.isa.p4_pie:
        int8_full = _INT8_P4_VECTORS
    if context.isa.family is Family.MVE and not layer.vectors.counts:
        int8_full = _HELIUM_ONE_ROW
    if isinstance(layer, BandedLayer):
        bands = _INT8_BANDS[choose_family(layer, context)]
        full = int8_full
    elif traits.soft_float:
        bands = _SOFT_FLOAT_BANDS
        in_integers = KernelFamily.SOFT_FLOAT.runs_on(context) and context.switches.for_speed
        full = _FLOAT_IN_INTEGERS if in_integers else _SOFT_FLOAT_BANDS._replace(input=0)
    else:
        bands = _FLOAT_BANDS
        full = _FLOAT_VECTORS if has_simd or traits.helium else _FLOAT_FULL
    # Such a float layer rounds its inputs to 16 bits, and multiplies in integers.
    if isinstance(step.layer, ConvF32Layer) and step.layer.int16_inputs:
        full = int8_full
    all_macs = layer.channels * layer.vectors.depth
    saved_per_vector = full.add_up(all_macs, layer) - bands.add_up(layer.bands.weights.size, layer)
    return saved_per_vector * prod(layer.vectors.counts)
