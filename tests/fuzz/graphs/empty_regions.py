"""Float 3×3 convolutions of pictures with empty or dim regions, before a normalisation or the like.

The layers are large enough for Winograd's method, which spreads rounding errors between pixels.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tests.fuzz.graphs.graph import Graph
from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.tflite_graph import TfliteGrower

Grower = OnnxGrower | TfliteGrower


def draw_pictures(rng: np.random.Generator, channels: int, side: int) -> list[np.ndarray]:
    """Return NCHW pictures with bars, a mask, single points, a dim part, and an empty channel."""
    rows, columns = np.indices((side, side))
    bar = rng.integers(4, 8)
    is_in_corner = rows + columns < side
    masks = [
        (rows >= bar) & (rows < side - bar),
        is_in_corner,
        rng.random((side, side)) < 0.02,
        np.where(is_in_corner, 1, 10 ** rng.uniform(-8, -3)),
        is_in_corner | (np.arange(channels) > 0)[:, None, None],
    ]
    shape = (1, channels, side, side)
    return [np.float32(rng.random(shape) * rng.choice([1, 1, 50]) * mask) for mask in masks]


def convolve(n: Grower, x: str, weights: np.ndarray, bias: np.ndarray) -> str:
    """Add a convolution that keeps the picture's size. The `weights` are OIHW."""
    if isinstance(n, OnnxGrower):
        return n("Conv", x, weights, bias, pads=[weights.shape[-1] // 2] * 4)
    return n(
        "CONV_2D", x, weights.transpose(0, 2, 3, 1), bias, table="Conv2D", strideH=1, strideW=1
    )


def draw_layer(n: Grower, x: str, depth: int, channels: int) -> str:
    """Add a 3×3 layer whose bias is zero, tiny, equal, small or partly zero."""
    weights = n.rng.normal(0, (9 * depth) ** -0.5, (channels, depth, 3, 3))
    if n.chance(0.2):  # this filter reads only the channel that may be empty
        weights[0, 1:] = 0
    factors = n.pick(0, 0, 0, 0, 1e-9, 1e-3, np.arange(channels) % 2)
    bias = np.full(channels, 0.01) if n.chance(0.1) else n.rng.normal(size=channels) * factors
    return convolve(n, x, weights, bias)


def end_in_onnx(n: OnnxGrower, y: str) -> str:
    """Add steps that enlarge a small error in `y`, or make another answer of it."""

    def length() -> str:
        return n.since(18, "ReduceL2", y, axes=[1])

    def normalise_layer() -> str:
        pixels = n("Transpose", y, perm=[0, 2, 3, 1])
        return n("LayerNormalization", pixels, np.ones(n.shape(y)[1]), epsilon=1e-12)

    return n.pick(
        lambda: n("Div", y, n("Max", length(), 1e-12)),
        lambda: n("Mul", y, n("Reciprocal", n("Add", length(), 1e-12))),
        lambda: n("LpNormalization", y, axis=1),
        normalise_layer,
        lambda: n("Log", n("Add", length(), 1e-9)),
        lambda: n("Sqrt", n("Abs", y)),
        lambda: n("Tanh", n("Mul", y, 1e5)),
        lambda: n("HardSigmoid", y, alpha=1e5, beta=0.0),
        lambda: n("Sign", y),
        lambda: n("Greater", n("Sigmoid", y), 0.5),
        lambda: n("Ceil", y),
        lambda: n("ArgMax", y, axis=1),
    )()


def end_in_tflite(n: TfliteGrower, y: str) -> str:
    """Add the same in TFLite."""

    def energy() -> str:
        squares = n("SUM", n("SQUARE", y), [3], table="Reducer", keepDims=True)
        return n("ADD", squares, 1e-20, table="Add")

    return n.pick(
        lambda: n("L2_NORMALIZATION", y, table="L2Norm"),
        lambda: n("MUL", y, n("RSQRT", energy()), table="Mul"),
        lambda: n("LOG", energy()),
        lambda: n("GREATER", y, 0.0, dtype="bool"),
    )()


def draw_graph(rng: np.random.Generator) -> Graph:
    """Return one or two such layers, at times a pointwise one, and an end."""
    is_onnx = rng.random() < 0.7
    n = (OnnxGrower if is_onnx else TfliteGrower)(rng, quantised=False)
    if isinstance(n, OnnxGrower):
        n.opset = n.graph.opset = max(n.opset, 17)
    n.most_elements = 20_000
    depth = n.pick(16, 24)
    pictures = draw_pictures(rng, depth, n.between(20, 24))
    x = n.given([x if is_onnx else x.transpose(0, 2, 3, 1).copy() for x in pictures])
    if n.chance(0.5):
        x = n("Relu" if is_onnx else "RELU", draw_layer(n, x, depth, depth))
    x = draw_layer(n, x, depth, 32)
    if n.chance(0.3):
        x = convolve(n, x, rng.normal(0, 0.2, (8, 32, 1, 1)), np.zeros(8))
    end = end_in_onnx(n, x) if isinstance(n, OnnxGrower) else end_in_tflite(n, x)
    return replace(n.graph, outputs=[end], channel_axis=1 if is_onnx else 3)
