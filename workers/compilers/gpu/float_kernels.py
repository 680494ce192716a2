"""Generates the GPU kernels for float layers, and for quantising and dequantising.

Each function adds statements to the kernel builder `k`. `x` is a layer's input and `y` its output.
`item` is a thread's index, which is also that of the output element that it computes. `k.let` names
a value so that it is computed once, and `k.declare` makes a variable. WGSL is WebGPU's language.
"""

from __future__ import annotations

from collections.abc import Callable
from math import isfinite, prod

from tvm import tirx

from tinymlaas.compiler.layers import DequantizeLayer, QuantizeLayer
from tinymlaas.compiler.layers import float32 as layers
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.workers.compilers.gpu.kernel import Expr, GpuKernel, GpuTensor, clamp, offset, select
from tinymlaas.workers.compilers.gpu.windows import emit_convolution_loops, emit_pool, emit_sum

_BINARY: dict[str, Callable[[Expr, Expr], Expr]] = {
    "add": lambda a, b: a + b,
    "sub": lambda a, b: a - b,
    "mul": lambda a, b: a * b,
    "div": lambda a, b: a / b,
    "minimum": lambda a, b: select(a > b, b, a),
    "maximum": lambda a, b: select(a < b, b, a),
    "prelu": lambda a, b: select(a < 0.0, a * b, a),
}
# WGSL leaves open what an overflow gives, so arguments end where the results no longer change.
_ACTIVATIONS: dict[str, Callable[..., Expr]] = {
    "clamp": lambda _, x: x,
    "affine": lambda _, x, factor, summand: x * factor + summand,
    "hard_swish": lambda k, x: x * _clamp(k, x + 3.0, (0, 6)) / 6.0,
    "leaky_relu": lambda _, x, slope: select(x < 0.0, x * slope, x),
    "logistic": lambda k, x: 1.0 / (1.0 + tirx.exp(0.0 - _clamp(k, x, (-87, 87)))),
    "tanh": lambda k, x: tirx.call_pure_extern("float32", "tanh", _clamp(k, x, (-10, 10))),
}


def _clamp(k: GpuKernel, value: Expr, bounds: layers.Bounds) -> Expr:
    """Return `value` limited to `bounds`, a pair (lowest, highest) that may be infinite."""
    for kind, bound in zip(("maximum", "minimum"), bounds, strict=True):
        if isfinite(bound):
            value = _BINARY[kind](k.let(value), k.float_constant(bound))
    return k.let(value)


def _round_half_away(k: GpuKernel, value: Expr) -> Expr:
    """Return a GPU expression that rounds a float to an integer, halves away from zero."""
    twice = k.let((value * 2.0).astype("int32"))
    # `twice >> 31` is -1 if `twice` is negative, and else 0. So this is (twice + 1) >> 1 for
    # positive values and twice >> 1 for negative ones.
    return k.let(twice + 1 + (twice >> 31) >> 1)


def convolution(
    k: GpuKernel, layer: layers.ConvolutionF32, x: GpuTensor, *other_tensors: GpuTensor
) -> None:
    """Generate the GPU kernel for a float convolution or dense layer.

    `other_tensors` are the input's scales and a residual, where the layer has them, and then the
    output.
    """
    item = k.set_thread_count(prod(layer.output_shape))
    coordinates = k.unravel_index(item, layer.output_shape)
    value = emit_convolution_loops(k, layer, x, coordinates).astype("float32")
    # Dynamic-range quantisation: the sum is of integers, with a scale for each output channel and
    # each sample. `in_turn` selects the order of the products, which changes the rounding.
    if layer.scales is not None:
        weight_scale = k.constant(layer.scales)[coordinates[3]]
        input_scale = other_tensors[0][coordinates[0]]
        value = (
            value * weight_scale * input_scale
            if layer.in_turn
            else value * (weight_scale * input_scale)
        )
    value += k.constant(layer.bias)[coordinates[3]]
    if layer.residual:
        value += other_tensors[-2][item]
    other_tensors[-1][item] = _clamp(k, value, layer.bounds)


def pool(k: GpuKernel, layer: layers.PoolF32Layer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for a float max or average pooling layer."""
    item = k.set_thread_count(prod(layer.output_shape))
    value, pixels = emit_pool(k, layer, x, item)
    if layer.kind == "average":
        value /= pixels.astype("float32")
    y[item] = _clamp(k, value, layer.bounds)


def binary(
    k: GpuKernel, layer: layers.BinaryF32Layer, left: GpuTensor, right: GpuTensor, y: GpuTensor
) -> None:
    """Generate the GPU kernel for an element-wise operation on two float tensors."""
    item = k.set_thread_count(prod(layer.shape))
    coordinates = k.unravel_index(item, layer.shape)
    a, b = (k.let(x[offset(coordinates, layer.strides[n])]) for n, x in enumerate((left, right)))
    y[item] = _clamp(k, _BINARY[layer.kind](a, b), layer.bounds)


def activation(k: GpuKernel, layer: layers.ActivationF32Layer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for an element-wise float activation function."""
    item = k.set_thread_count(layer.size)
    value = _ACTIVATIONS[layer.kind](k, k.let(x[item]), *map(k.float_constant, layer.parameters))
    y[item] = _clamp(k, value, layer.bounds)


def reduce(k: GpuKernel, layer: layers.ReduceF32Layer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for a float mean or sum reduction."""
    item, total, count = emit_sum(k, layer, x)
    y[item] = total / k.float_constant(count) if layer.mean else total


def softmax(k: GpuKernel, layer: layers.SoftmaxF32Layer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel for a float softmax, with one thread per row."""
    first = k.set_thread_count(layer.rows) * layer.size
    maximum = k.declare(x[first])
    total = k.declare(0.0)
    beta = k.float_constant(layer.beta)
    with k.loop(layer.size) as i:
        maximum.value = tirx.max(maximum.value, k.let(x[first + i]))
    with k.loop(layer.size) as i:
        y[first + i] = power = k.let(tirx.exp((x[first + i] - maximum.value) * beta))
        total.value += power
    with k.loop(layer.size) as i:
        y[first + i] /= total.value


def quantize(k: GpuKernel, layer: QuantizeLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel that quantises a float tensor to integers."""
    item = k.set_thread_count(layer.size)
    # ±2^17 is beyond any 16-bit result, and keeps the conversion to int32 from overflowing.
    exact = _clamp(k, x[item] / k.float_constant(layer.scale), (-(1 << 17), 1 << 17))
    value = _round_half_away(k, exact)
    if layer.halves_to_even:
        # This is ±1 exactly at a half, and 0 elsewhere. An odd result there moves to the even one.
        twice_off = k.let(((value.astype("float32") - exact) * 2.0).astype("int32"))
        value -= twice_off * (value & 1)
    y[item] = clamp(value + layer.zero_point, *RANGES[layer.target])


def dequantize(k: GpuKernel, layer: DequantizeLayer, x: GpuTensor, y: GpuTensor) -> None:
    """Generate the GPU kernel that dequantises an integer tensor to floats."""
    item = k.set_thread_count(layer.size)
    y[item] = (x[item] - layer.zero_point).astype("float32") * k.float_constant(layer.scale)


def quantize_rows(
    k: GpuKernel, layer: layers.QuantizeRowsLayer, x: GpuTensor, steps: GpuTensor, scales: GpuTensor
) -> None:
    """Generate the GPU kernel for dynamic-range quantisation, with one thread per row.

    Each row gets its own scale from its range. `steps` receives the int8 values less the row's zero
    point, and `scales` the scale. It matches our C kernels ``nn_quantize_*_f32.c``.
    """
    row = k.set_thread_count(layer.rows)
    low, high, scale, inverse, zero = map(k.declare, (0.0, 0.0, 1.0, 0.0, 0))
    with k.loop(layer.size) as i:
        value = k.let(x[row * layer.size + i])
        low.value, high.value = tirx.min(low.value, value), tirx.max(high.value, value)
    with k.if_block(low.value < high.value):
        if layer.asymmetric:
            scale.value = (high.value - low.value) / k.float_constant(255)
            inverse.value = 1.0 / scale.value
            low_steps = k.let(low.value / scale.value)
            high_steps = k.let(high.value / scale.value)
            # The zero point is derived from the end of the range whose terms are smaller.
            exact_zero = select(
                128.0 - low_steps < 127.0 + high_steps, -128.0 - low_steps, 127.0 - high_steps
            )
            zero.value = _round_half_away(k, _clamp(k, exact_zero, (-128, 127)))
        else:
            peak = k.let(tirx.max(0.0 - low.value, high.value))
            scale.value = peak / k.float_constant(127)
            inverse.value = 127.0 / peak
    with k.loop(layer.size) as i:
        step = _round_half_away(k, k.let(x[row * layer.size + i] * inverse.value)) + zero.value
        steps[row * layer.size + i] = clamp(step, -128, 127) - zero.value
    scales[row] = scale.value
