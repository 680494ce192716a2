"""Generates GPU kernels for integer layers that match TFLite Micro without 64-bit arithmetic.

Each function adds statements to the kernel builder `k`. `x` is a layer's input and `y` its output.
`item` is a thread's index, which is also that of the output element that it computes. Qm.n is a
fixed-point number with m integer and n fractional bits.
"""

from __future__ import annotations

from math import prod

import numpy as np
from tvm import tirx

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.arithmetic import doubling_high_mul
from tinymlaas.compiler.layers.fixed_point import exp_negative
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.gpu.kernel import Expr, GpuKernel, GpuTensor, clamp, offset, select
from tinymlaas.workers.compilers.gpu.windows import emit_convolution_loops, emit_pool, emit_sum

_LOW_16_BITS = 0xFFFF
_MAX_INT32 = (1 << 31) - 1
# The first estimate of Newton's division is 48/17 - 32/17 × d. These are in fixed point, Q2.29.
_48_OVER_17 = 1515870810
_MINUS_32_OVER_17 = -1010580540


def _high_mul(k: GpuKernel, a: Expr, b: Expr) -> Expr:
    """Return a × b / 2^31 with halves rounded up, from four products of 16 bits."""
    a = k.let(a)
    b = k.let(b)
    # This is long multiplication with digits of 16 bits.
    lowest = (a & _LOW_16_BITS).astype("uint32") * (b & _LOW_16_BITS).astype("uint32")
    cross_product = k.let(
        (a >> 16) * (b & _LOW_16_BITS) + (lowest >> tirx.const(16, "uint32")).astype("int32")
    )
    middle_bits = k.let((a & _LOW_16_BITS) * (b >> 16) + (cross_product & _LOW_16_BITS))
    high = (a >> 16) * (b >> 16) + (cross_product >> 16) + (middle_bits >> 16)
    # `high` is bits 32 to 63 of the product, and the low half of `middle_bits` is bits 16 to 31.
    # So 0x4000 adds 2^30, which is half of the result's last bit.
    return k.let(high * 2 + ((middle_bits & _LOW_16_BITS) + 0x4000 >> 15))


def _rounding_shift(k: GpuKernel, value: Expr, bits: Expr) -> Expr:
    """Return `value` / 2^`bits`, with halves rounded away from zero."""
    value = k.let(value)
    bits = k.let(bits)
    mask = k.let(k.let(_MAX_INT32) >> 31 - bits)
    # Add 1 if the bits shifted out are at least a half. For a negative value, `value >> 31` is -1,
    # and they must be more than a half.
    return (value >> bits) + select((value & mask) > (mask >> 1) - (value >> 31), 1, 0)


def _rescale(k: GpuKernel, value: Expr, multiplier: Expr, shift: Expr) -> Expr:
    """Return `value` × `multiplier` / 2^31 × 2^`shift`, rounded twice as in TFLite."""
    shift = k.let(shift)
    product = _high_mul(k, value << tirx.max(shift, 0), multiplier)
    return _rounding_shift(k, product, tirx.max(0 - shift, 0))


def _requantise_accumulator(
    k: GpuKernel, layer: layers.Convolution | layers.DenseLayer, total: Expr, channel: Expr
) -> Expr:
    """Return the int8 result for the sum `total`: add the bias, rescale, and clamp."""
    quant = layer.quant
    bias, multiplier, shift = (
        k.constant(array.astype(np.int32))[channel if array.size > 1 else 0]
        for array in (layer.bias, quant.multipliers, quant.shifts)
    )
    value = _rescale(k, total + bias, multiplier, shift) + quant.output_zero_point
    return clamp(value, quant.activation_min, quant.activation_max)


def convolution(k: GpuKernel, layer: layers.Convolution, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for an int8 convolution, plain or depthwise."""
    item = k.set_thread_count(prod(layer.output_shape))
    coordinates = k.unravel_index(item, layer.output_shape)
    total = emit_convolution_loops(k, layer, x, coordinates, layer.quant.input_zero_point)
    y[item] = _requantise_accumulator(k, layer, total, coordinates[3])


def dense(k: GpuKernel, layer: layers.DenseLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for an int8 dense (fully connected) layer."""
    channels, depth = layer.weights.shape
    item = k.set_thread_count(layer.batch * channels)
    row, channel = k.unravel_index(item, (layer.batch, channels))
    total = k.declare(0)
    weights = k.constant(layer.weights)
    zero = layer.quant.input_zero_point
    with k.loop(depth) as i:
        total.value += (x[row * depth + i] - zero) * weights[channel * depth + i]
    y[item] = _requantise_accumulator(k, layer, total.value, channel)


def pool(k: GpuKernel, layer: layers.PoolLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for integer pooling; an average rounds halves away from zero."""
    item = k.set_thread_count(prod(layer.output_shape))
    value, pixels = emit_pool(k, layer, x, item)
    if layer.kind == "average":
        sign = k.let(select(value < 0, -1, 1))
        value = sign * tirx.truncdiv(sign * value + (pixels >> 1), tirx.max(pixels, 1))
    y[item] = clamp(value, layer.activation_min, layer.activation_max)


def elementwise(
    k: GpuKernel,
    layer: layers.AddLayer | layers.ElementwiseLayer,
    first: GpuTensor,
    two: GpuTensor,
    y: GpuTensor,
) -> None:
    """Generate the GPU kernel for an element-wise operation on the tensors `first` and `two`."""
    if isinstance(layer, layers.AddLayer):
        item = k.set_thread_count(layer.size)
        kind = "add"
        indices = [item, item]
    else:
        item = k.set_thread_count(prod(layer.shape))
        kind = layer.kind
        indices = [offset(k.unravel_index(item, layer.shape), strides) for strides in layer.strides]
    a, b = (k.let(x[indices[n]] - layer.input_zero_points[n]) for n, x in enumerate((first, two)))
    factors = [(int(m), int(s)) for m, s in zip(layer.multipliers, layer.shifts, strict=True)]
    if kind in ("minimum", "maximum"):
        y[item] = tirx.min(a, b) if kind == "minimum" else tirx.max(a, b)
        return
    # The plugin's check of supported operators refuses DIV, but does not look inside a loop's body.
    if kind == "div":
        raise UnsupportedModel("DIV of int8 is not supported on a GPU")
    if kind == "mul":
        value = _rescale(k, a * b, *factors[0])
    elif kind == "prelu":
        value = select(a >= 0, _rescale(k, a, *factors[0]), _rescale(k, a * b, *factors[1]))
    else:
        # Both inputs are brought to a common scale. The third factor leads to the output's.
        a, b = (_rescale(k, v * (1 << layer.left_shift), *factors[n]) for n, v in enumerate((a, b)))
        sum_or_difference = k.let(a + b if kind == "add" else a - b)
        value = _rescale(
            k,
            sum_or_difference * sum_or_difference
            if kind == "squared_difference"
            else sum_or_difference,
            *factors[2],
        )
    y[item] = clamp(value + layer.output_zero_point, layer.activation_min, layer.activation_max)


def table(k: GpuKernel, layer: layers.LutLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for an 8-bit lookup table, also used between int8 and uint8."""
    item = k.set_thread_count(layer.size)
    entries = layer.table.view(np.uint8) if y.dtype.kind == "u" else layer.table
    # The table is in the order of int8, from -128. The mask wraps a uint8 input into that order.
    y[item] = k.constant(entries)[x[item] + 128 & 255]


def requantize(k: GpuKernel, layer: layers.RequantizeLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel that converts a quantised tensor to another scale."""
    item = k.set_thread_count(layer.size)
    value = _rescale(k, x[item] - layer.input_zero_point, layer.multiplier, layer.shift)
    y[item] = clamp(value + layer.output_zero_point, *RANGES[layer.target])


def reduce(k: GpuKernel, layer: layers.ReduceLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for a quantised mean or sum reduction."""
    item, total, count = emit_sum(k, layer, x)
    value = _rescale(k, total - layer.input_zero_point * count, layer.multiplier, layer.shift)
    y[item] = clamp(value + layer.output_zero_point, *RANGES[layer.dtype])


def softmax(k: GpuKernel, layer: layers.SoftmaxLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for an int8 softmax, with one thread per row.

    It matches ``nn_softmax.h``, but takes the exponentials from a table.
    """
    # The table has exp() in Q0.31 for each distance from the row's maximum. Its argument is Q5.26.
    # Inputs further below the maximum than `diff_min` count as 0.
    powers = np.zeros(256, np.int32)
    for distance_from_max in range(min(255, -layer.diff_min) + 1):
        powers[distance_from_max] = exp_negative(
            doubling_high_mul(-distance_from_max << layer.shift, layer.multiplier), 5
        )
    first = k.set_thread_count(layer.rows) * layer.size
    exponential = k.constant(powers)
    maximum = k.declare(-128)
    total = k.declare(0)
    with k.loop(layer.size) as i:
        maximum.value = tirx.max(maximum.value, x[first + i])
    with k.loop(layer.size) as i:
        # The sum is Q12.19, so that 4,095 terms of up to 1 cannot overflow it.
        total.value += _rounding_shift(k, exponential[maximum.value - x[first + i]], 12)
    # `sum_exponent` is floor(log2) of the real sum, which is at least 1: the position of its top
    # bit, less the 19 fractional bits.
    sum_exponent = k.let(sum(select(total.value >= 1 << n, 1, 0) for n in range(20, 31)))
    # The shift moves the top bit to bit 30, which gives a Q0.31 number in [1/2, 1).
    scale = _reciprocal(k, k.let(total.value << 11 - sum_exponent))
    with k.loop(layer.size) as i:
        product = _high_mul(k, scale, exponential[maximum.value - x[first + i]])
        # The shift undoes the normalisation, and drops 23 of 31 fractional bits to leave 8.
        # An exponent above 8 would shift all 31 bits out.
        probability = select(
            sum_exponent > 8, 0, _rounding_shift(k, product, tirx.min(sum_exponent, 8) + 23)
        )
        y[first + i] = clamp(probability - 128, -128, 127)


def _reciprocal(k: GpuKernel, half: Expr) -> Expr:
    """Return 1 / (2 × `half`) for `half` in [1/2, 1), both Q0.31, by Newton's iteration."""
    estimate = k.declare(_high_mul(k, half, _MINUS_32_OVER_17) + _48_OVER_17)
    with k.loop(3):
        error = (1 << 29) - _high_mul(k, half, estimate.value)
        # A product of two Q2.29 numbers is Q4.27; the factor 4 makes it Q2.29 again.
        estimate.value += _high_mul(k, estimate.value, error) * 4
    # Halving, and converting Q2.29 to Q0.31, together are one left shift. 1.0 saturates.
    return k.let(select(estimate.value >= 1 << 30, _MAX_INT32, estimate.value << 1))
