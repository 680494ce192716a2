"""Random cases of convolutions, depthwise layers, dense layers and matrix products."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
from hypothesis import strategies as st

from tests.support.compiler.operators.draws import (
    clamps,
    out_size,
    paddings,
    scales,
    seeds,
    weighted,
    weights,
    zero_points,
)
from tests.support.compiler.operators.options import (
    BatchMatMulOptions,
    Conv2DOptions,
    DepthwiseConv2DOptions,
    FullyConnectedOptions,
)
from tests.support.compiler.operators.random_cases import values
from tests.support.compiler.operators.schema import Model, T


def _window(draw: st.DrawFn) -> tuple[tuple[int, ...], ...]:
    window = draw(st.integers(1, 4)), draw(st.integers(1, 4))
    stride = draw(st.integers(1, 3)), draw(st.integers(1, 3))
    dilation = draw(st.integers(1, 2)), draw(st.integers(1, 2))
    reach = tuple((w - 1) * d + 1 for w, d in zip(window, dilation, strict=True))
    size = tuple(draw(st.integers(r, r + 5)) for r in reach)
    return window, stride, dilation, size


def _out_shape(
    size: tuple[int, ...],
    window: tuple[int, ...],
    stride: tuple[int, ...],
    dilation: tuple[int, ...],
    padding: int,
) -> list[int]:
    parts = zip(size, window, stride, dilation, strict=True)
    return [out_size(s, w, t, d, padding) for s, w, t, d in parts]


def conv(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    window, stride, dilation, size = _window(draw)
    groups = draw(st.sampled_from([1, 1, 1, 2, 3]))
    depth, channels = draw(st.integers(1, 9)), groups * draw(st.integers(1, 5))
    padding, batch = draw(paddings), draw(st.integers(1, 2))
    in_scale, out_scale = draw(scales), draw(scales)
    source = model.input(T((batch, *size, depth * groups), "int8", in_scale, draw(zero_points)))
    data = weights(rng, (channels, *window, depth))
    numbers = weighted(
        model,
        rng,
        data,
        in_scale,
        out_scale,
        0,
        depth * window[0] * window[1],
        per_channel=draw(st.booleans()),
        bias=draw(st.booleans()),
    )
    shape = _out_shape(size, window, stride, dilation, padding)
    target = T((batch, *shape, channels), "int8", out_scale, draw(zero_points))
    options = Conv2DOptions(padding, stride[1], stride[0], dilation[1], dilation[0], draw(clamps))
    model.outputs.append(model.op("CONV_2D", (source, *numbers), target, options))


def depthwise(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    window, stride, dilation, size = _window(draw)
    depth, multiplier = draw(st.integers(1, 9)), draw(st.sampled_from([1, 1, 2, 3]))
    padding, batch = draw(paddings), draw(st.integers(1, 2))
    in_scale, out_scale = draw(scales), draw(scales)
    source = model.input(T((batch, *size, depth), "int8", in_scale, draw(zero_points)))
    data = weights(rng, (1, *window, depth * multiplier))
    numbers = weighted(
        model,
        rng,
        data,
        in_scale,
        out_scale,
        3,
        window[0] * window[1],
        per_channel=draw(st.booleans()),
        bias=draw(st.booleans()),
    )
    shape = _out_shape(size, window, stride, dilation, padding)
    target = T((batch, *shape, depth * multiplier), "int8", out_scale, draw(zero_points))
    options = DepthwiseConv2DOptions(
        padding, stride[1], stride[0], multiplier, dilation[1], dilation[0], draw(clamps)
    )
    model.outputs.append(model.op("DEPTHWISE_CONV_2D", (source, *numbers), target, options))


def dense(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    depth, channels = draw(st.integers(1, 40)), draw(st.integers(1, 12))
    batch = draw(st.integers(1, 3))
    in_scale, out_scale = draw(scales), draw(scales)
    source = model.input(T((batch, depth), "int8", in_scale, draw(zero_points)))
    data = weights(rng, (channels, depth))
    numbers = weighted(
        model,
        rng,
        data,
        in_scale,
        out_scale,
        0,
        depth,
        per_channel=draw(st.booleans()) and channels > 1,
        bias=draw(st.booleans()),
    )
    if len(numbers) == 1:
        numbers.append(-1)
    target = T((batch, channels), "int8", out_scale, draw(zero_points))
    options = FullyConnectedOptions(draw(clamps), 0, False)
    model.outputs.append(model.op("FULLY_CONNECTED", (source, *numbers), target, options))


def matmul(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(st.integers(0, 1 << 30)))
    kind, (rows, depth, columns) = rng.choice(["int8", "int16"]), rng.integers(1, 20, 3).tolist()
    batch, turned = rng.integers(1, 4, rng.integers(4)).tolist(), (rng.random(2) < 0.5).tolist()

    def tensor(shape, scale):
        return T(tuple(shape), kind, scale, int(rng.integers(-20, 20)) * (kind == "int8"))

    sides = [(rows, depth), (depth, columns)]
    batches = [[n if rng.random() < 0.7 else 1 for n in batch] for _ in sides]
    left, right = (
        tensor((*outer, *(side[::-1] if turn else side)), rng.uniform(0.01, 0.1))
        for outer, side, turn in zip(batches, sides, turned, strict=True)
    )
    scale = left.scale * right.scale * depth**0.5 * np.iinfo(kind).max
    result = tensor((*np.broadcast_shapes(*batches), rows, columns), scale)
    if rng.random() < 0.3:
        right = replace(right, data=values(rng, right))
    inputs = model.input(left), model.input(right) if right.data is None else model.add(right)
    model.outputs.append(model.op("BATCH_MATMUL", inputs, result, BatchMatMulOptions(*turned)))


CASES = [conv, depthwise, dense, matmul]
