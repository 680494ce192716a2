"""The formulas of element-wise layers of quantised integers, which match TFLite Micro."""

from __future__ import annotations

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.library import read_sigmoid_table
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.language.expressions import Expr, call, clamp, select
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import constant

_LAST_SIGMOID_ENTRY = 255


def combine(
    k: GpuKernel, layer: layers.AddLayer | layers.ElementwiseLayer, first: Expr, second: Expr
) -> Expr:
    """Return an operation on two quantised integers, other than a division."""
    a = k.let(first - layer.input_zero_points[0])
    b = k.let(second - layer.input_zero_points[1])
    factors = list(zip(layer.multipliers, layer.shifts, strict=True))
    if layer.kind in ("minimum", "maximum"):
        return call("min" if layer.kind == "minimum" else "max", a, b)
    if layer.kind == "mul":
        value = rescale(k, a * b, *factors[0])
    elif layer.kind == "prelu":
        value = select(a >= 0, rescale(k, a, *factors[0]), rescale(k, a * b, *factors[1]))
    else:
        # Both inputs are brought to a common scale. The third factor leads to the output's.
        a = rescale(k, a << layer.left_shift, *factors[0])
        b = rescale(k, b << layer.left_shift, *factors[1])
        value = k.let(a + b if layer.kind == "add" else a - b)
        if layer.kind == "squared_difference":
            value *= value
        value = rescale(k, value, *factors[2])
    return clamp(value + layer.output_zero_point, layer.activation_min, layer.activation_max)


def look_up(k: GpuKernel, layer: layers.LutLayer, x: Expr) -> Expr:
    """Return an entry of an 8-bit table, which may also lead from or to uint8."""
    # The table is in the order of int8, from -128. The mask wraps a uint8 input into that order.
    return constant(k, layer.table)[x + 128 & 255]


def requantise(k: GpuKernel, layer: layers.RequantizeLayer, x: Expr) -> Expr:
    """Return a quantised integer in another scale."""
    value = rescale(k, x - layer.input_zero_point, layer.multiplier, layer.shift)
    return clamp(value + layer.output_zero_point, *RANGES[layer.target])


def squash(k: GpuKernel, layer: layers.SigmoidS16Layer, x: Expr) -> Expr:
    """Return the logistic function or tanh of an int16, as ``nn_sigmoid.h`` interpolates them."""
    half = 1 << layer.shift - 1 if layer.shift else 0
    position = k.let(x * layer.multiplier + half >> layer.shift)
    distance = k.let(call("max", position, -position))
    is_tanh = layer.kind == "tanh"
    bits = 8 if is_tanh else 9  # of the distance between two entries
    entry = k.let(distance >> bits)
    table = constant(k, read_sigmoid_table())
    low_index = k.let(call("min", entry, _LAST_SIGMOID_ENTRY - 1))
    low = table[low_index]
    interpolated = (low << bits) + (distance & (1 << bits) - 1) * (table[low_index + 1] - low)
    saturated = 0xFFFF << 8 if is_tanh else 0x7FFF << 10
    y = k.let(select(entry < _LAST_SIGMOID_ENTRY, interpolated, saturated))
    if is_tanh:
        return select(position >= 0, y - (1 << 23) + (1 << 7), (1 << 23) + (1 << 7) - 1 - y) >> 8
    return select(position >= 0, y + (1 << 9), (1 << 25) + (1 << 9) - 1 - y) >> 10
