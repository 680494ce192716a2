"""Random layers with large, dilated and transposed windows, whose outputs seldom saturate."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.kernels.random_layers import Random
from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.contract.tensors import DType

_MAX_BYTES = 3000  # of a tensor: the simulated Cortex-M0 has 16 KiB


def scaled(rng: Random, weights, channels):
    """Return bias and requantisation with which few outputs saturate, and halves are frequent."""
    spread = np.sqrt((weights.astype(float) ** 2).sum() / channels) + 2
    count = int(rng.choice([1, channels, channels]))
    shifts = -(int(np.log2(spread)) + rng.integers(0, 3, count))
    multipliers = np.where(rng.random(count) < 0.3, 1 << 30, rng.integers(1 << 30, 1 << 31, count))
    zero = int(rng.choice([-128, rng.integers(-60, 60)]))
    low, high = [(-128, 127), (-128, 127), (zero, 127), (-90, 70), (-128, -3)][rng.integers(5)]
    factors = multipliers.astype(np.int32), shifts.astype(np.int32)
    bias = (rng.normal(size=channels) * 50 * spread).astype(np.int32)
    return bias, layers.Requantisation(int(rng.integers(-128, 128)), zero, *factors, low, high)


def _scaled_s16(rng: Random, weights, channels, short=False):
    spread = np.sqrt((weights.astype(float) ** 2).sum() / channels) + 4
    bias = (rng.normal(size=channels) * 9000 * spread).astype(np.int64)
    right = (int(np.log2(spread)) + rng.integers(0, 3, channels)).astype(np.int32)
    multipliers = rng.integers(1 << 30, 1 << 31, channels).astype(np.int32)
    factors = (multipliers, -right) if short else (multipliers >> 16, 15 + right)
    bounds = [(-32768, 32767), (0, 32767), (-9000, 7000)][rng.integers(3)]
    return layers.ScalingS16(bias, *factors, short, *bounds)


def _pair(rng: Random, *choices: int) -> tuple[int, int]:
    return int(rng.choice(choices)), int(rng.choice(choices))


def _weights(rng: Random, *shape: int):
    return rng.integers(-127, 128, shape).astype(np.int8)


def _sliding(rng: Random, depth: int, channels: int, windows, dilations, itemsize=1):
    """Return shapes, window and steps: images, sequences and strips, with any padding."""
    while True:
        size, window = _pair(rng, 1, 2, 3, 5, 8, 13, 18, 45, 150), _pair(rng, *windows)
        stride, dilation = _pair(rng, 1, 1, 1, 2, 2, 3), _pair(rng, *dilations)
        if 1 in size and rng.random() < 0.8:
            window = tuple(1 if n == 1 else taps for n, taps in zip(size, window, strict=True))
        reach = (np.array(window) - 1) * dilation + 1
        anywhere = rng.integers(0, np.tile(reach, 2))
        padding = [np.zeros(4, int), np.r_[(reach - 1) // 2, reach // 2], anywhere][rng.integers(3)]
        out = ((size + padding[:2] + padding[2:] - reach) // stride + 1).tolist()
        shapes = (1, *size, depth), (1, *out, channels)
        if min(out) > 0 and itemsize * max(map(np.prod, shapes)) <= _MAX_BYTES:
            return shapes, window, (stride, dilation, tuple(padding.tolist()))


def _depthwise(rng: Random, itemsize: int):
    depth = int(rng.choice([1, 2, 3, 4, 4, 6, 8, 9, 12]))
    channels = depth * int(rng.choice([1, 1, 1, 2, 3, 4]))
    sizes, dilations = (1, 2, 3, 3, 4, 5, 7, 9, 19), (1, 1, 1, 1, 2, 5)
    shapes, window, steps = _sliding(rng, depth, channels, sizes, dilations, itemsize)
    return shapes, _weights(rng, 1, *window, channels), steps


def depthwise(rng: Random):
    shapes, weights, steps = _depthwise(rng, 1)
    return layers.DepthwiseLayer(*shapes, weights, *scaled(rng, weights, shapes[1][3]), *steps)


def three_taps(rng: Random):
    """Return a depthwise layer with a window of 3×1 or 1×3, and any steps and padding along it."""
    channels = int(rng.choice([1, 3, 4, 4, 8, 8, 12]))
    while True:
        length = int(rng.choice([1, 2, 3, 5, 8, 13, 20, 49]))
        lines = int(rng.choice([1, 1, 2, 5]))
        stride, dilation = [(1, 1), (1, 1), (2, 1), (2, 1), (1, 2), (1, 3), (1, 8)][rng.integers(7)]
        pads = [(0, 0), (dilation, dilation), (2 * dilation, 0), _pair(rng, 0, 1, 2, 3)]
        before, after = pads[rng.integers(4)]
        if (count := (length + before + after - 2 * dilation - 1) // stride + 1) > 0:
            break
    order = slice(None, None, int(rng.choice([1, -1])))
    shapes = (1, *(lines, length)[order], channels), (1, *(lines, count)[order], channels)
    weights = rng.integers(-128, 128, (1, *(1, 3)[order], channels)).astype(np.int8)
    padding = (*(0, before)[order], *(0, after)[order])
    numbers = scaled(rng, weights, channels)
    steps = (1, stride)[order], (1, dilation)[order]
    return layers.DepthwiseLayer(*shapes, weights, *numbers, *steps, padding)


def depthwise_s16(rng: Random):
    shapes, weights, steps = _depthwise(rng, 2)
    scaling = _scaled_s16(rng, weights, shapes[1][3])
    return layers.DepthwiseS16Layer(*shapes, weights, scaling, *steps)


def hop(rng: Random):
    """Return a depthwise layer with one output or two, as in a stream."""
    channels, window = int(rng.choice([1, 3, 8, 30])), _pair(rng, 1, 3, 15, 20)
    stride, dilation = _pair(rng, 1, 2), _pair(rng, 1, 1, 2)
    out = [(1, 1), (1, 2), (2, 1)][rng.integers(3)]
    size = np.subtract(out, 1) * stride + np.subtract(window, 1) * dilation + 1
    if size.prod() * channels > _MAX_BYTES:
        return hop(rng)
    shapes = (1, *size.tolist(), channels), (1, *out, channels)
    weights = _weights(rng, 1, *window, channels)
    return layers.DepthwiseLayer(
        *shapes, weights, *scaled(rng, weights, channels), stride, dilation
    )


def _conv(rng: Random, dilations, itemsize: int):
    depth, channels = _pair(rng, 1, 3, 4, 6, 8, 17, 24)
    shapes, window, steps = _sliding(rng, depth, channels, (1, 2, 3, 3, 4), dilations, itemsize)
    return shapes, _weights(rng, channels, *window, depth), steps


def dilated(rng: Random):
    shapes, weights, steps = _conv(rng, (1, 2, 3, 8), 1)
    return layers.ConvLayer(*shapes, weights, *scaled(rng, weights, len(weights)), *steps)


def conv_s16(rng: Random):
    shapes, weights, steps = _conv(rng, (1, 1, 2), 2)
    scaling = _scaled_s16(rng, weights, len(weights), short=rng.random() < 0.3)
    return layers.ConvS16Layer(*shapes, weights, scaling, *steps)


def _signal(rng: Random, itemsize: int):
    """Return a long window of few channels along either axis, with any steps and padding."""
    while True:
        depth, channels = int(rng.choice([1, 1, 1, 2, 3, 4, 6])), int(rng.choice([4, 5, 8, 8, 14]))
        size = np.array([rng.choice([1, 1, 2, 3]), rng.integers(20, 400)])
        window = np.array([rng.choice([1, 1, 1, 2, 3]), rng.integers(2, rng.choice([12, 40, 130]))])
        stride = np.array([rng.choice([1, 1, 2]), rng.choice([1, 1, 1, 2, 3, 4, 10])])
        dilation = np.array([rng.choice([1, 1, 2]), rng.choice([1, 1, 1, 2, 3, 4])])
        reach = (window - 1) * dilation + 1
        anywhere = rng.integers(0, np.tile(reach, 2)).reshape(2, 2)
        padding = [0 * anywhere, np.array([(reach - 1) // 2, reach // 2]), anywhere][
            rng.integers(3)
        ]
        out = (size + padding.sum(axis=0) - reach) // stride + 1
        order = slice(None, None, int(rng.choice([1, -1])))
        size, out, window, stride, dilation, before, after = (
            tuple(pair[order].tolist()) for pair in (size, out, window, stride, dilation, *padding)
        )
        shapes = (1, *size, depth), (1, *out, channels)
        if min(out) > 0 and itemsize * max(map(np.prod, shapes)) <= _MAX_BYTES:
            return (
                shapes,
                _weights(rng, channels, *window, depth),
                (stride, dilation, before + after),
            )


def signal(rng: Random):
    shapes, weights, steps = _signal(rng, 1)
    return layers.ConvLayer(*shapes, weights, *scaled(rng, weights, len(weights)), *steps)


def signal_s16(rng: Random):
    shapes, weights, steps = _signal(rng, 2)
    scaling = _scaled_s16(rng, weights, len(weights), short=rng.random() < 0.3)
    return layers.ConvS16Layer(*shapes, weights, scaling, *steps)


def _grouped(rng: Random, itemsize: int):
    groups, (depth, channels) = int(rng.choice([2, 3, 4])), _pair(rng, 1, 2, 3, 4, 6, 8, 17)
    sizes = groups * depth, groups * channels
    shapes, window, steps = _sliding(rng, *sizes, (1, 1, 2, 3, 3), (1, 1, 1, 2), itemsize)
    if itemsize * max(map(np.prod, shapes)) < _MAX_BYTES // 4:
        shapes = tuple((2, *shape[1:]) for shape in shapes)
    return shapes, _weights(rng, sizes[1], *window, depth), steps


def grouped(rng: Random):
    """Return a convolution in groups; sometimes the last needs another kernel than the others."""
    shapes, weights, steps = _grouped(rng, 1)
    bias, quant = scaled(rng, weights, len(weights))
    if rng.random() < 0.3:
        bias[-1] = 1 << 30
    return layers.ConvLayer(*shapes, weights, bias, quant, *steps)


def grouped_s16(rng: Random):
    shapes, weights, steps = _grouped(rng, 2)
    scaling = _scaled_s16(rng, weights, len(weights), short=rng.random() < 0.2)
    return layers.ConvS16Layer(*shapes, weights, scaling, *steps)


def _pool(rng: Random, itemsize: int):
    channels, most = int(rng.choice([1, 2, 3, 4, 4, 6, 7, 8, 12, 16, 21])), 128**itemsize
    sizes = (1, 2, 2, 3, 3, 3, 5, 13, 18)
    shapes, window, (stride, _, padding) = _sliding(rng, channels, channels, sizes, (1,), itemsize)
    if rng.random() < 0.2:  # a global pool
        window, padding, shapes = shapes[0][1:3], (0, 0, 0, 0), (shapes[0], (1, 1, 1, channels))
    limits = np.iinfo(f"i{itemsize}")
    bounds = [(limits.min, limits.max), (0, limits.max), (-most // 9, most // 2)][rng.integers(3)]
    kind = str(rng.choice(["average", "max"]))
    return layers.PoolLayer(kind, *shapes, window, stride, padding, *bounds)


def pool(rng: Random):
    return _pool(rng, 1)


def pool_s16(rng: Random):
    return layers.PoolS16Layer(_pool(rng, 2))


def bilinear(rng: Random):
    """Return a resize with half-pixel centres, whose first weights may be negative."""
    size, channels = _pair(rng, 1, 2, 3, 6), int(rng.choice([1, 3, 4, 7, 10, 12]))
    tables = []
    for given in size:
        count = int(rng.choice([2, 2 * given, 7]))
        places = (2 * np.arange(count) + 1) * (1024 * given // count) // 2 - 512
        lower = np.maximum(places // 1024, 0)
        upper = np.minimum(-(-places // 1024), given - 1)
        tables.append(np.column_stack([lower, upper, places - 1024 * lower]).astype(np.int16))
    return layers.BilinearLayer((int(rng.integers(1, 3)), *size, channels), *tables)


def matmul_s16(rng: Random):
    (rows, columns), depth = _pair(rng, 1, 2, 3, 5, 10), int(rng.choice([1, 7, 8, 24, 45, 64, 74]))
    turned = bool(rng.random() < 0.3), bool(rng.random() < 0.6)
    factor = int(rng.integers(1 << 30, 1 << 31)), -int(rng.integers(14, 20))
    return MatMulLayer((2,), ((1,), (1,)), rows, columns, depth, turned, DType.INT16, factor=factor)


def matmul(rng: Random):
    """Return a product of int8 with two pairs of matrices, as in attention."""
    rows = int(rng.choice([2, 3, 10]))
    columns = int(rng.choice([4, 5, 7, 16]))
    depth = int(rng.choice([8, 9, 15, 16, 17, 24, 31, 32, 45, 64]))
    turned = False, bool(rng.random() < 0.5)
    zeros = tuple(int(n) for n in rng.choice([-128, 127, 0, -31, 9, 50], 3))
    multiplier = int(rng.choice([1 << 30, rng.integers(1 << 30, 1 << 31)]))
    factor = multiplier, -int(rng.integers(8, 13))
    sizes = rows, columns, depth
    return MatMulLayer((2,), ((1,), (1,)), *sizes, turned, DType.INT8, zeros, factor)


def matrix(rng: Random):
    weights = _weights(rng, *_pair(rng, 4, 7, 16, 30, 48, 90))
    return layers.DenseLayer(int(rng.integers(2, 30)), weights, *scaled(rng, weights, len(weights)))


def _transposed(rng: Random, itemsize: int):
    while True:
        size, (depth, channels) = _pair(rng, 1, 2, 3, 5, 7, 20), _pair(rng, 1, 2, 4, 5, 8, 24)
        window, stride = _pair(rng, 1, 2, 3, 3, 4, 5), _pair(rng, 1, 2, 2, 2, 3, 4)
        extra = np.maximum(np.subtract(window, stride), 0)
        same = rng.random() < 0.6
        out = np.multiply(size, stride) + (-rng.integers(0, stride) if same else extra)
        cut = np.maximum((np.array(size) - 1) * stride + window - out, 0) // 2
        batch = int(rng.choice([1, 1, 2]))
        shapes = (batch, *size, depth), (batch, *out.tolist(), channels)
        if itemsize * max(map(np.prod, shapes)) <= _MAX_BYTES:
            return shapes, _weights(rng, channels, *window, depth), stride, tuple(cut.tolist())


def transposed(rng: Random):
    shapes, weights, *steps = _transposed(rng, 1)
    return layers.TransposeConvLayer(*shapes, weights, *scaled(rng, weights, len(weights)), *steps)


def transposed_s16(rng: Random):
    shapes, weights, stride, cut = _transposed(rng, 2)
    scaling = _scaled_s16(rng, weights, len(weights))
    return layers.TransposeConvS16Layer(*shapes, weights, scaling, stride, (1, 1), (*cut, 0, 0))


def inputs(rng: Random, layer):
    """Return an input over the whole range of the layer's type."""
    wide = isinstance(layer, layers.ConvolutionS16 | layers.PoolS16Layer)
    layer, kind = getattr(layer, "pool", layer), np.iinfo(np.int16 if wide else np.int8)
    dense = isinstance(layer, layers.DenseLayer)
    shape = (layer.batch, layer.weights.shape[1]) if dense else layer.input_shape
    return rng.integers(kind.min, kind.max + 1, shape).astype(kind.dtype)
