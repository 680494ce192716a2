"""Writes the GPU kernels that scale each row by what they find in it, such as softmax.

A team of threads passes over its row several times; after the first pass it is in the cache.
Qm.n is a fixed-point number with m integer and n fractional bits.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import add

import numpy as np

from tinymlaas.compiler.layers import SoftmaxLayer
from tinymlaas.compiler.layers.arithmetic import doubling_high_mul
from tinymlaas.compiler.layers.fixed_point import exp_negative
from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer, SoftmaxF32Layer
from tinymlaas.compiler.layers.normalisation import L2NormalisationLayer, LayerNormF32Layer
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import (
    invert,
    invert_root,
    multiply_high,
    rescale,
    shift_rounding,
)
from tinymlaas.workers.compilers.gpu.kernels.float_elements import (
    bound,
    larger,
    round_half_away,
    round_half_to_even,
    smaller,
)
from tinymlaas.workers.compilers.gpu.kernels.teams import Team, choose_team_size, list_lanes
from tinymlaas.workers.compilers.gpu.language.expressions import (
    VECTOR_WORDS,
    Expr,
    Operand,
    all_of,
    as_expr,
    call,
    clamp,
    select,
    to_int,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, constant


class _Row:
    """The row of `x` that a thread's team works on."""

    def __init__(self, k: GpuKernel, x: GpuTensor, rows: int, size: int, in_order: bool = False):
        self.team = Team(k, rows, choose_team_size(rows, size, in_order=in_order))
        self.start = self.team.item * size
        self.first_element = k.let(x[self.start])
        self._kernel = k
        self._tensor = x
        self._size = size

    def read(self, column: Expr) -> Expr:
        """Return an element of the row."""
        return self._kernel.let(self._tensor[self.start + column])

    def fold(
        self,
        start: Operand,
        merge: Callable[[Expr, Expr], Expr],
        to_term: Callable[[Expr], Expr] = as_expr,
    ) -> Expr:
        """Merge `start` with the term that each element gives."""
        (total,) = self.team.fold(
            self._size,
            [start],
            lambda column, totals: [merge(totals[0], to_term(self.read(column)))],
            merge,
        )
        return total

    def write(self, epilogue: Epilogue, compute: Callable[[Expr], Expr]) -> None:
        """Hand over the result's row, whose element in each column `compute` returns."""
        lanes = VECTOR_WORDS if epilogue.needs_vectors else 1
        with self.team.share_out(self._size // lanes) as (part, is_new):
            columns = list_lanes(part, lanes)
            indices = [self.start + column for column in columns]
            elements = [compute(column) for column in columns]
            epilogue.write(indices, elements, all_of(self.team.has_item, is_new))


def write_float_softmax(
    k: GpuKernel, layer: SoftmaxF32Layer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write a softmax of floats."""
    row = _Row(k, x, layer.rows, layer.size, layer.in_order)
    maximum = row.fold(row.first_element, larger)

    def exponentiate(value: Expr) -> Expr:
        return call("nn_exp", (value - maximum) * float(layer.beta))

    total = row.fold(0.0, add, exponentiate)
    row.write(epilogue, lambda column: exponentiate(row.read(column)) / total)


def write_layer_norm(
    k: GpuKernel, layer: LayerNormF32Layer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write a layer normalisation of floats."""
    row = _Row(k, x, layer.rows, layer.size)
    # Only differences are added up, since values with a large offset would lose their digits.
    distances = row.fold(0.0, add, lambda value: value - row.first_element)
    mean = k.let(distances / float(layer.size) + row.first_element)
    squares = row.fold(0.0, add, lambda value: (value - mean) * (value - mean))
    factor = k.let(1.0 / call("nn_sqrt", squares / float(layer.size) + float(layer.epsilon)))

    def normalise(column: Expr) -> Expr:
        value = (row.read(column) - mean) * factor
        if layer.gains is not None:
            value *= constant(k, layer.gains)[column]
        return value if layer.offsets is None else value + constant(k, layer.offsets)[column]

    row.write(epilogue, normalise)


def write_int8_softmax(k: GpuKernel, layer: SoftmaxLayer, epilogue: Epilogue, x: GpuTensor) -> None:
    """Write an int8 softmax. It matches ``nn_softmax.h``, with exponentials from a table."""
    # The table has exp() in Q0.31 for each distance from the row's maximum. Its argument is Q5.26.
    # Inputs further below the maximum than `diff_min` count as 0.
    powers = np.zeros(256, np.int32)
    for distance in range(min(255, -layer.diff_min) + 1):
        powers[distance] = exp_negative(
            doubling_high_mul(-distance << layer.shift, layer.multiplier), 5
        )
    exponentials = constant(k, powers)
    row = _Row(k, x, layer.rows, layer.size)
    maximum = row.fold(-128, larger)
    # The sum is Q12.19, so that 4,095 terms of up to 1 cannot overflow it.
    total = row.fold(0, add, lambda value: shift_rounding(k, exponentials[maximum - value], 12))
    # `exponent` is floor(log2) of the real sum, which is at least 1: the position of its top bit,
    # less the 19 fractional bits.
    exponent = k.let(sum(to_int(total >= 1 << bit) for bit in range(20, 31)))
    # The shift moves the top bit to bit 30, which gives a Q0.31 number in [1/2, 1).
    scale = invert(k, k.let(total << 11 - exponent))

    def find_probability(column: Expr) -> Expr:
        product = multiply_high(k, scale, exponentials[maximum - row.read(column)])
        # The shift undoes the normalisation, and drops 23 of 31 fractional bits to leave 8.
        # An exponent above 8 would shift all 31 bits out.
        probability = shift_rounding(k, product, call("min", exponent, 8) + 23)
        return clamp(select(exponent > 8, 0, probability) - 128, -128, 127)

    row.write(epilogue, find_probability)


def write_int8_unit_length(
    k: GpuKernel, layer: L2NormalisationLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write an L2 normalisation of int8."""
    row = _Row(k, x, layer.rows, layer.size)
    zero_point = int(layer.zero_point)
    squares = row.fold(0, add, lambda value: (value - zero_point) * (value - zero_point))
    multiplier, shift = invert_root(k, squares)

    def normalise(column: Expr) -> Expr:
        # The output's scale is 2^-7.
        return clamp(rescale(k, row.read(column) - zero_point, multiplier, shift + 7), -128, 127)

    row.write(epilogue, normalise)


def write_row_quantisation(
    k: GpuKernel, layer: QuantizeRowsLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write dynamic-range quantisation, as our C kernels ``nn_quantize_*_f32.c`` do it.

    Each row gets its own scale from its range. The outputs are the int8 values less the row's zero
    point, and the scales.
    """
    steps, scales = epilogue.leader_outputs
    if layer.as_onnx:
        _write_onnx_quantisation(k, layer, x, steps, scales)
        return
    row = _Row(k, x, layer.rows, layer.size)
    low = row.fold(0.0, smaller)
    high = row.fold(0.0, larger)
    scale = k.declare(1.0)
    inverse = k.declare(0.0)
    zero_point = k.declare(0)
    with k.branch(low < high):
        if layer.asymmetric:
            k.assign(scale, (high - low) / 255.0)
            k.assign(inverse, 1.0 / scale)
            low_steps = k.let(low / scale)
            high_steps = k.let(high / scale)
            # The zero point is derived from the end of the range whose terms are smaller.
            is_low_smaller = 128.0 - low_steps < high_steps + 127.0
            exact_zero = select(is_low_smaller, -128.0 - low_steps, 127.0 - high_steps)
            k.assign(zero_point, round_half_away(k, bound(k, exact_zero, (-128, 127))))
        else:
            peak = k.let(larger(-low, high))
            k.assign(scale, peak / 127.0)
            k.assign(inverse, 127.0 / peak)
    with row.team.share_out(layer.size) as (column, is_new):
        step = round_half_away(k, row.read(column) * inverse) + zero_point
        with k.branch(all_of(row.team.has_item, is_new)):
            steps.write([row.start + column], [clamp(step, -128, 127) - zero_point])
    with k.branch(row.team.is_writer):
        scales.write([row.team.item], [scale])


def _write_onnx_quantisation(
    k: GpuKernel, layer: QuantizeRowsLayer, x: GpuTensor, steps: GpuTensor, scales: GpuTensor
) -> None:
    """Write DynamicQuantizeLinear, in which all rows share one range."""
    size = layer.rows * layer.size
    tensor = _Row(k, x, 1, size)
    low = tensor.fold(0.0, smaller)
    high = tensor.fold(0.0, larger)
    scale = k.let(select(low < high, (high - low) / 255.0, 1.0))

    def count_steps(value: Expr) -> Expr:
        return round_half_to_even(k, bound(k, value / scale, (-255, 255)))

    last_step = count_steps(low) + 255
    with tensor.team.share_out(size) as (index, is_new), k.branch(is_new):
        steps.write([index], [call("min", count_steps(tensor.read(index)), last_step)])
    with tensor.team.share_out(layer.rows) as (row, is_new), k.branch(is_new):
        scales.write([row], [scale])
