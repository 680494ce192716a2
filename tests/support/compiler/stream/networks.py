"""Seeded random causal networks: TFLite in float and int8, and ONNX, with time on any axis."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators import networks
from tests.support.compiler.operators.networks import KIND, weights_of
from tests.support.compiler.operators.schema import Model, T

_VALID = 1
KEYWORD_FRAMES = 12
KEYWORD_FEATURES = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "bands": 8}
KEYWORD_FEATURES |= {"window": 128, "hop": 64}


@dataclass(frozen=True)
class Causal:
    """A model's `file`, its `axis` of time, and a `hop` that all strides divide."""

    file: bytes
    axis: int
    hop: int


def tflite_network(seed: int, *, quantised: bool) -> Causal:
    """Time is the height or the width. A padded network ends in its last step, as a TCN does."""
    n = TfliteGrower(np.random.default_rng(seed), quantised=quantised)
    n.most_elements, n.magnitudes = 20_000, n.magnitudes[:2]
    axis, padded, stride = n.pick(1, 2), n.chance(0.4), 1

    def pair(time, other):
        return (time, other) if axis == 1 else (other, time)

    def how(step=1, gap=None):
        found = dict(zip(("strideH", "strideW"), pair(step, 1), strict=True))
        if gap:
            found |= zip(("dilationHFactor", "dilationWFactor"), pair(gap, 1), strict=True)
        return found | {"padding": _VALID, "fusedActivationFunction": n.pick(0, 0, 1)}

    def before(x, steps):
        amounts = [[0, 0], *pair([steps, 0], [0, 0]), [0, 0]]
        return n("PAD", x, amounts) if padded and steps else x

    def last(x, steps):
        start = [0, *pair(n.shape(x)[axis] - steps, 0), 0]
        return n("SLICE", x, start, np.subtract(n.shape(x), start))

    def conv(x, step=1, count=0):
        taps, gap = n.between(1, 4), n.pick(1, 1, 2, 3) if step == 1 else 1
        count, across = count or n.pick(3, 4, 8, 16), min(n.pick(1, 2), n.shape(x)[3 - axis])
        operands = n.weights(count, *pair(taps, across if step > 1 else 1), n.shape(x)[3])
        x = before(x, (taps - 1) * gap)
        return n("CONV_2D", x, operands, n.weights(count), table="Conv2D", **how(step, gap))

    def depthwise(x):
        taps, depth = n.between(2, 5), n.shape(x)[3]
        weights = n.weights(depth, *pair(taps, 1), 1).transpose(3, 1, 2, 0)
        options = {"table": "DepthwiseConv2D", "depthMultiplier": 1, **how(1, 1)}
        return n("DEPTHWISE_CONV_2D", before(x, taps - 1), weights, n.weights(depth), **options)

    def pool(x, step):
        sizes = dict(zip(("filterHeight", "filterWidth"), pair(n.pick(2, 3), 1), strict=True))
        return n(n.pick("MAX_POOL_2D", "AVERAGE_POOL_2D"), x, table="Pool2D", **sizes, **how(step))

    def joined(x):
        y = conv(x, count=n.shape(x)[3])
        x = last(x, n.shape(y)[axis])
        return n.pick(
            lambda: n("ADD", x, y, table="Add"),
            lambda: n("MUL", x, n("LOGISTIC", y), table="Mul"),
            lambda: n("CONCATENATION", x, y, table="Concatenation", axis=3),
        )()

    def dense(x, size):
        operands = n.weights(5, size), n.weights(5)
        keep = size == n.shape(x)[-1]
        return n("FULLY_CONNECTED", x, *operands, table="FullyConnected", keepNumDims=keep)

    x = conv(n.input([1, *pair(n.between(72, 90), n.pick(1, 1, 3)), n.pick(1, 3, 4, 6)]))
    for _ in range(n.between(2, 4)):
        if n.shape(x)[axis] < 12:
            break
        if stride < 4 and not padded and n.chance(0.35):
            stride *= (step := n.pick(2, 2, 3))
            x = n.pick(conv, pool)(x, step)
            continue
        x = n.pick(
            *(conv, depthwise, joined, joined),
            lambda x: n("TANH", x),
            lambda x: dense(x, n.shape(x)[3]),
            lambda x: n("MUL", x, n.weights(n.shape(x)[3]), table="Mul"),
        )(x)
    if padded:
        x = last(x, n.pick(1, 2))
    x = n.pick(
        lambda: x,
        lambda: n("MEAN", x, [1, 2], table="Reducer", keepDims=False),
        lambda: dense(x, int(np.prod(n.shape(x)))),
    )()
    n.graph.outputs = [n.left(x)]
    return Causal(n.graph.file(), axis, stride * n.pick(1, 1, 2, 5))


def keywords() -> bytes:
    """Two int8 convolutions over `KEYWORD_FRAMES` frames of `KEYWORD_FEATURES`; both can stream."""
    model, shape = Model(), (1, KEYWORD_FRAMES - 2, 6, 16)
    x = model.input(T((1, KEYWORD_FRAMES, 8, 1), *KIND))
    x = networks.conv(model, x, weights_of((16, 3, 3, 1)), shape, padding=_VALID)
    model.outputs.append(networks.conv(model, x, weights_of((2, 1, 1, 16)), (*shape[:3], 2)))
    return model.to_bytes()


def recurrent_cell() -> TfliteGrower:
    """An int8 cell whose first output is the next value of its second input, at another scale."""
    n = TfliteGrower(np.random.default_rng(3), quantised=True)
    n.float_ends = False
    both = n("CONCATENATION", n.input([1, 6]), n.input([1, 8]), table="Concatenation", axis=1)
    new = n("FULLY_CONNECTED", both, n.weights(8, 14), "", table="FullyConnected")
    n.graph.outputs = [new, n("FULLY_CONNECTED", new, n.weights(3, 8), "", table="FullyConnected")]
    return n


def onnx_network(seed: int) -> Causal:
    """Time is the last axis, or is transposed to there."""
    rng = np.random.default_rng(seed)
    depth, length, axis = int(rng.choice([1, 3, 6])), int(rng.integers(60, 80)), 1 + seed % 2
    n = Net(1, *(length, depth)[:: 1 if axis == 1 else -1])
    n.rng, padded, stride = rng, rng.random() < 0.5, 1
    x = n("Transpose", "x", perm=(0, 2, 1)) if axis == 1 else "x"
    for _ in range(rng.integers(2, 5)):
        taps, gap = int(rng.integers(2, 4)), int(rng.integers(1, 4))
        count, reach = int(rng.choice([4, 7])), (taps - 1) * gap
        if padded and rng.random() < 0.5:  # as F.pad before a convolution
            y = n.conv(n("Pad", x, [0, 0, reach, 0, 0, 0]), count, depth, taps, dilations=[gap])
        else:
            y = n.conv(x, count, depth, taps, dilations=[gap], pads=[reach * padded, 0])
        length -= reach * (not padded)
        y = n(str(rng.choice(["Relu", "Tanh"])), y)
        if count == depth:
            y = n("Add", y, n("Slice", x, [-length], [1000], [2]))
        elif stride < 4 and not padded and rng.random() < 0.5:
            y = n(str(rng.choice(["MaxPool", "AveragePool"])), y, kernel_shape=[2], strides=[2])
            stride, length = 2 * stride, length // 2
        x, depth = y, count
    if padded:
        x = n.dense(n("Gather", x, -1, axis=2), 3, depth)
    elif rng.random() < 0.5:
        x = n.dense(n("Flatten", x), 3, depth * length)
    return Causal(n.model(x), axis, stride * int(rng.choice([1, 2, 3])))
