"""Random cases of operators with int16 activations and int8 weights."""

from __future__ import annotations

import numpy as np
from hypothesis import strategies as st

from tests.support.compiler.operators.draws import clamps, out_size, paddings, seeds, weights
from tests.support.compiler.operators.options import (
    AddOptions,
    Conv2DOptions,
    DepthwiseConv2DOptions,
    FullyConnectedOptions,
    LeakyReluOptions,
    MulOptions,
    Pool2DOptions,
    ReducerOptions,
    ResizeNearestNeighborOptions,
    SoftmaxOptions,
    SubOptions,
    TransposeConvOptions,
    UnidirectionalSequenceLSTMOptions,
)
from tests.support.compiler.operators.schema import Model, T

# Real ranges of 0.01 to 100 over 32,768 steps.
scales = st.floats(-21, -8).map(lambda e: float(np.float32(2.0**e)))
UNIT = 2.0**-15
INT32, INT64 = "int32", "int64"


def _weighted(
    draw: st.DrawFn, model: Model, data: np.ndarray, axis: int, biases: tuple[str, ...]
) -> tuple[float, float, list[int]]:
    """Add weights and biases; return the scales of input and output, and the tensors' numbers."""
    rng = np.random.default_rng(draw(seeds))
    one, out, channels = draw(scales), draw(scales), data.shape[axis]
    count = channels if draw(st.booleans()) else 1
    natural = -7 - 0.5 * np.log2(data.size / channels)
    wanted = 2.0 ** (natural + rng.uniform(-4, 6) + rng.uniform(-2, 2, count))
    scale = (wanted * out / one).astype(np.float32)
    numbers = [model.add(T(data.shape, "int8", list(scale), 0, data, axis))]
    kind = draw(st.sampled_from(["", *biases]))
    if kind:
        # of the size of an output range, in accumulator steps
        most = np.minimum(2.0**30, 40_000 / np.broadcast_to(wanted, channels))
        values = np.rint(rng.uniform(-1, 1, channels) * most).astype(kind)
        product = (np.float32(one) * scale).astype(np.float32)
        numbers.append(model.add(T((channels,), kind, list(product), 0, values)))
    return one, out, numbers


def _geometry(draw: st.DrawFn) -> tuple[tuple[int, int], ...]:
    window = draw(st.integers(1, 4)), draw(st.integers(1, 4))
    stride = draw(st.integers(1, 3)), draw(st.integers(1, 3))
    dilation = draw(st.integers(1, 2)), draw(st.integers(1, 2))
    reach = tuple((w - 1) * d + 1 for w, d in zip(window, dilation, strict=True))
    size = draw(st.integers(reach[0], reach[0] + 5)), draw(st.integers(reach[1], reach[1] + 5))
    return window, stride, dilation, size


def conv(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    window, stride, dilation, size = _geometry(draw)
    groups = draw(st.sampled_from([1, 1, 1, 2, 3]))
    depth, channels = draw(st.integers(1, 9)), groups * draw(st.integers(1, 9))
    padding, batch = draw(paddings), draw(st.integers(1, 2))
    data = weights(rng, (channels, *window, depth))
    one, out, numbers = _weighted(draw, model, data, 0, (INT32, INT64))
    source = model.input(T((batch, *size, depth * groups), "int16", one))
    parts = zip(size, window, stride, dilation, strict=True)
    shape = (batch, *(out_size(*part, padding) for part in parts), channels)
    kind = draw(st.sampled_from([0, 0, 2])) if len(numbers) == 1 else 0
    options = Conv2DOptions(padding, *stride[::-1], *dilation[::-1], draw(clamps), kind)
    target = T(shape, "int16", out)
    model.outputs.append(model.op("CONV_2D", (source, *numbers), target, options))


def depthwise(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    window, stride, dilation, size = _geometry(draw)
    depth, multiplier = draw(st.integers(1, 9)), draw(st.sampled_from([1, 1, 2, 3]))
    padding, batch = draw(paddings), draw(st.integers(1, 2))
    data = weights(rng, (1, *window, depth * multiplier))
    one, out, numbers = _weighted(draw, model, data, 3, (INT64,))
    source = model.input(T((batch, *size, depth), "int16", one))
    parts = zip(size, window, stride, dilation, strict=True)
    shape = (batch, *(out_size(*part, padding) for part in parts), depth * multiplier)
    options = DepthwiseConv2DOptions(
        padding, *stride[::-1], multiplier, *dilation[::-1], draw(clamps)
    )
    target = T(shape, "int16", out)
    model.outputs.append(model.op("DEPTHWISE_CONV_2D", (source, *numbers), target, options))


def dense(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    depth = draw(st.one_of(st.integers(1, 40), st.integers(500, 1600)))
    channels, batch = draw(st.integers(2, 12)), draw(st.integers(1, 3))
    one, out, numbers = _weighted(draw, model, weights(rng, (channels, depth)), 0, (INT32, INT64))
    source = model.input(T((batch, depth), "int16", one))
    kind = draw(st.sampled_from([0, 0, 2])) if len(numbers) == 1 else 0
    numbers = [*numbers, -1][:2]
    options = FullyConnectedOptions(draw(clamps), 0, False, kind)
    target = T((batch, channels), "int16", out)
    model.outputs.append(model.op("FULLY_CONNECTED", (source, *numbers), target, options))


def transpose_conv(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    window = draw(st.integers(1, 4)), draw(st.integers(1, 4))
    stride = draw(st.integers(1, 3)), draw(st.integers(1, 3))
    size = draw(st.integers(1, 5)), draw(st.integers(1, 5))
    depth, channels, padding = draw(st.integers(1, 9)), draw(st.integers(1, 9)), draw(paddings)
    parts = zip(size, stride, window, strict=True)
    shape = [n * s if padding == 0 else (n - 1) * s + w for n, s, w in parts]
    data = weights(rng, (channels, *window, depth))
    one, out, numbers = _weighted(draw, model, data, 0, ("int16", INT64))
    source = model.input(T((1, *size, depth), "int16", one))
    target = T((1, *shape, channels), "int16", out)
    where = model.add(T((4,), "int32", data=np.array(target.shape, np.int32)))
    options = TransposeConvOptions(padding, *stride[::-1], draw(clamps))
    inputs = (where, numbers[0], source, *numbers[1:])
    model.outputs.append(model.op("TRANSPOSE_CONV", inputs, target, options))


def _operands(draw: st.DrawFn, model: Model, kinds: list[tuple]) -> tuple[list[int], tuple]:
    shape = tuple(draw(st.lists(st.integers(1, 6), min_size=1, max_size=4)))
    rng = np.random.default_rng(draw(seeds))
    constant, spread = draw(st.sampled_from([-1, -1, 0, 1])), draw(st.sampled_from([-1, -1, 0, 1]))
    numbers = []
    for position, (dtype, scale) in enumerate(kinds):
        part = (*(1 for _ in shape[:-1]), shape[-1]) if position == spread else shape
        if position != constant and not (dtype == "int8" and kinds[0][0] != dtype):
            numbers.append(model.input(T(part, dtype, scale)))
            continue
        info = np.iinfo(dtype)
        data = rng.integers(info.min, info.max + 1, part)
        numbers.append(model.add(T(part, dtype, scale, data=data)))
    return numbers, shape


def _sum(draw: st.DrawFn, model: Model, name: str) -> None:
    one, two = draw(scales), draw(scales)
    out = max(one, two) * 2.0 ** draw(st.floats(-6, 4))
    numbers, shape = _operands(draw, model, [("int16", one), ("int16", two)])
    kind = AddOptions if name == "ADD" else SubOptions
    options = kind(draw(clamps), False)
    model.outputs.append(model.op(name, numbers, T(shape, "int16", out), options))


def add(draw: st.DrawFn, model: Model) -> None:
    _sum(draw, model, "ADD")


def sub(draw: st.DrawFn, model: Model) -> None:
    _sum(draw, model, "SUB")


def mul(draw: st.DrawFn, model: Model) -> None:
    one, two = (float(np.float32(2.0 ** draw(st.floats(-15, -8)))) for _ in range(2))
    out = one * two * 2.0 ** draw(st.floats(10, 18))
    numbers, shape = _operands(draw, model, [("int16", one), ("int16", two)])
    model.outputs.append(model.op("MUL", numbers, T(shape, "int16", out), MulOptions(draw(clamps))))


def squared_difference(draw: st.DrawFn, model: Model) -> None:
    one, two = (2.0 ** draw(st.floats(-16, -8)) for _ in range(2))
    numbers, shape = _operands(draw, model, [("int16", one), ("int16", two)])
    target = T(shape, "int16", max(one, two) ** 2 * 2.0 ** draw(st.floats(10, 18)), 0)
    model.outputs.append(model.op("SQUARED_DIFFERENCE", numbers, target))


def prelu(draw: st.DrawFn, model: Model) -> None:
    one, two = draw(scales), 2.0 ** draw(st.floats(-9, -6))
    numbers, shape = _operands(draw, model, [("int16", one), ("int8", two)])
    out = one * 2.0 ** draw(st.floats(-2, 2))
    model.outputs.append(model.op("PRELU", numbers, T(shape, "int16", out)))


def compare(draw: st.DrawFn, model: Model) -> None:
    kind = ("int16", draw(scales))
    numbers, shape = _operands(draw, model, [kind, kind])
    name = draw(st.sampled_from(["MINIMUM", "MAXIMUM"]))
    model.outputs.append(model.op(name, numbers, T(shape, *kind)))


def _unary(draw, model, name, target, options=None, one=None) -> None:
    one = draw(scales) if one is None else one
    shape = draw(st.sampled_from([(2000,), (2, 1500), (1, 9, 9, 12)]))
    source = model.input(T(shape, "int16", one))
    output = T(shape, "int16", target if target else one * 2.0 ** draw(st.floats(-3, 3)))
    model.outputs.append(model.op(name, (source,), output, options))


def relu(draw: st.DrawFn, model: Model) -> None:
    _unary(draw, model, "RELU", None)


def relu6(draw: st.DrawFn, model: Model) -> None:
    one = draw(scales)
    _unary(draw, model, "RELU6", one, one=one)


def leaky_relu(draw: st.DrawFn, model: Model) -> None:
    alpha = draw(st.floats(-0.5, 2, width=32))
    _unary(draw, model, "LEAKY_RELU", None, LeakyReluOptions(alpha))


_powers = st.sampled_from([None, None, 2.0**-12, 2.0**-11])


def logistic(draw: st.DrawFn, model: Model) -> None:
    _unary(draw, model, "LOGISTIC", UNIT, one=draw(_powers))


def tanh(draw: st.DrawFn, model: Model) -> None:
    _unary(draw, model, "TANH", UNIT, one=draw(_powers))


def softmax(draw: st.DrawFn, model: Model, sizes: tuple[int, int] = (1, 300)) -> None:
    shape = (*draw(st.lists(st.integers(1, 5), max_size=2)), draw(st.integers(*sizes)))
    source = model.input(T(shape, "int16", draw(scales)))
    options = SoftmaxOptions(draw(st.sampled_from([1.0, 1.0, 0.5, 2.0])))
    model.outputs.append(model.op("SOFTMAX", (source,), T(shape, "int16", UNIT), options))


def pool(draw: st.DrawFn, model: Model) -> None:
    window, stride, _, size = _geometry(draw)
    size = max(size[0], window[0]), max(size[1], window[1])
    depth, padding, kind = draw(st.integers(1, 9)), draw(paddings), ("int16", draw(scales))
    source = model.input(T((2, *size, depth), *kind))
    parts = zip(size, window, stride, strict=True)
    shape = (2, *(out_size(s, w, t, 1, padding) for s, w, t in parts), depth)
    options = Pool2DOptions(padding, *stride[::-1], *window[::-1], draw(clamps))
    name = draw(st.sampled_from(["AVERAGE_POOL_2D", "MAX_POOL_2D"]))
    model.outputs.append(model.op(name, (source,), T(shape, *kind), options))


def reduce(draw: st.DrawFn, model: Model) -> None:
    shape = tuple(draw(st.lists(st.integers(1, 6), min_size=2, max_size=4)))
    axes = draw(st.sets(st.integers(0, len(shape) - 1), min_size=1))
    one = draw(scales)
    source = model.input(T(shape, "int16", one))
    numbers = model.add(T((len(axes),), "int32", data=np.array(sorted(axes), np.int32)))
    target = tuple(1 if axis in axes else n for axis, n in enumerate(shape))
    name = draw(st.sampled_from(["MEAN", "SUM"]))
    output = T(target, "int16", one * 2.0 ** draw(st.floats(-2, 4)))
    model.outputs.append(model.op(name, (source, numbers), output, ReducerOptions(True)))


def nearest(draw: st.DrawFn, model: Model) -> None:
    size, target = ([draw(st.integers(1, 9)) for _ in range(2)] for _ in range(2))
    depth, kind = draw(st.integers(1, 5)), ("int16", draw(scales))
    source = model.input(T((1, *size, depth), *kind))
    where = model.add(T((2,), "int32", data=np.array(target, np.int32)))
    options = ResizeNearestNeighborOptions(draw(st.booleans()), False)
    output = T((1, *target, depth), *kind)
    model.outputs.append(model.op("RESIZE_NEAREST_NEIGHBOR", (source, where), output, options))


def lstm(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    major = draw(st.booleans())
    batch = draw(st.integers(1, 3))
    steps, depth, size = (draw(st.integers(1, n)) for n in (4, 8, 7))
    one, hidden = 2.0 ** draw(st.floats(-16, -11)), 2.0 ** draw(st.floats(-16, -14))
    shape = (steps, batch) if major else (batch, steps)
    kernel_scales = [2.0 ** draw(st.floats(-10, -6)) for _ in range(8)]
    numbers = [model.input(T((*shape, depth), "int16", one))]
    for k, scale in enumerate(kernel_scales):
        part = (size, depth if k < 4 else size)
        numbers.append(model.add(T(part, "int8", scale, 0, weights(rng, part))))
    numbers += [-1] * 3
    for k in range(4):
        product = np.float32(np.float32(one) * np.float32(kernel_scales[k]))
        values = rng.integers(-1_000_000, 1_000_000, size)
        numbers.append(model.add(T((size,), "int64", product, 0, values)))
    numbers += [-1] * 2
    numbers.append(model.add(T((batch, size), "int16", hidden, variable=True)))
    cell_scale = 2.0 ** draw(st.integers(-12, -8))
    numbers.append(model.add(T((batch, size), "int16", cell_scale, variable=True)))
    numbers += [-1] * 4
    clip = draw(st.sampled_from([0.0, 0.0, 1.0, 10.0]))
    options = UnidirectionalSequenceLSTMOptions(4, clip, 0.0, major)
    target = T((*shape, size), "int16", hidden)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, target, options))


CASES = [
    conv,
    depthwise,
    dense,
    transpose_conv,
    add,
    sub,
    mul,
    squared_difference,
    prelu,
    compare,
    relu,
    relu6,
    leaky_relu,
    logistic,
    tanh,
    softmax,
    pool,
    reduce,
    nearest,
    lstm,
]
