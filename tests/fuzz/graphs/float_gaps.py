"""Random ONNX graphs in which only the convolutions are quantised, as in Ultralytics's exports."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto

from tests.fuzz.graphs.graph import Graph
from tests.fuzz.graphs.onnx_graph import OnnxGrower


def convolve(grower: OnnxGrower, x: str) -> str:
    """Add a quantised convolution that keeps the shape of `x`, and mostly a function after it."""
    depth = grower.shape(x)[1]
    size = grower.pick(1, 3)
    x = grower.stepped(x)
    operands = grower.weighted(x, grower.weights(depth, depth, size, size), 0, depth)
    y = grower.real("Conv", x, *operands, pads=[size // 2] * 4)
    return apply_function(grower, y) if grower.chance(0.9) else y


def apply_function(grower: OnnxGrower, x: str) -> str:
    """Add an activation as exporters spell it out, with no rounding between its nodes."""

    def gate(name: str) -> str:
        return grower("Mul", x, grower(name, x))

    def gelu() -> str:
        step = grower("Add", grower("Erf", grower("Div", x, 2**0.5)), 1.0)
        return grower("Mul", grower("Mul", x, step), 0.5)

    def hard_swish() -> str:
        step = grower("Clip", grower("Add", x, 3.0), 0.0, 6.0)
        return grower("Div", grower("Mul", x, step), 6.0)

    def leaky_relu() -> str:
        negative_part = grower("Mul", grower("Relu", grower("Neg", x)), 0.1)
        return grower("Sub", grower("Relu", x), negative_part)

    def is_positive() -> str:
        return grower("Greater", x, 0.0)

    return grower.pick(
        lambda: gate("Sigmoid"),
        lambda: gate("Sigmoid"),
        lambda: gate(grower.pick("HardSigmoid", "Tanh", "Softsign")),
        lambda: grower("Mul", x, grower("Tanh", grower("Softplus", x))),
        lambda: grower(grower.pick("Sigmoid", "Tanh", "Relu", "Elu", "LeakyRelu"), x),
        lambda: grower("Where", is_positive(), x, grower("Sin", x)),
        lambda: grower("Mul", x, grower("Cast", is_positive(), to=TensorProto.FLOAT)),
        gelu,
        hard_swish,
        leaky_relu,
    )()


def add_shortcut(grower: OnnxGrower, x: str) -> str:
    """Add a branch to `x` or to its rounded form. The sum may be clamped, or be an output."""
    shortcut = grower.stepped(x) if grower.chance(0.6) else x
    operands = shortcut, convolve(grower, shortcut)
    total = grower(grower.pick("Add", "Add", "Sub"), *operands[:: grower.pick(1, -1)])
    if grower.chance(0.2):
        grower.extras.append(total)
    return grower.pick(
        lambda: total,
        lambda: total,
        lambda: grower("Relu", total),
        lambda: grower("Clip", total, -0.5, 2.0),
    )()


def split_and_join(grower: OnnxGrower, x: str) -> str:
    """Add YOLO's block C2f: two halves, and the second again after each shortcut."""
    halves = {"num_outputs": 2} if grower.opset >= 18 else {}
    parts = list(grower("Split", convolve(grower, x), results=2, axis=1, **halves))
    for _ in range(grower.between(1, 2)):
        parts.append(add_shortcut(grower, parts[-1]))
    return convolve(grower, grower("Concat", *parts, axis=1))


def pool_and_join(grower: OnnxGrower, x: str) -> str:
    """Add YOLO's block SPPF: a tensor beside its repeated max pools."""
    parts = [convolve(grower, x)]
    for _ in range(grower.between(1, 2)):
        parts.append(grower("MaxPool", parts[-1], kernel_shape=[3, 3], pads=[1] * 4))
    return convolve(grower, grower("Concat", *parts, axis=1))


def rearrange(grower: OnnxGrower, x: str) -> str:
    """Move the float result of a layer, and at times apply a second function to it."""
    x = convolve(grower, x)
    batch, depth, height, width = grower.shape(x)
    x = grower.pick(
        lambda: grower("Resize", x, "", [1.0, 1.0, 2.0, 2.0], mode="nearest"),
        lambda: grower("Transpose", x, perm=[0, 1, 3, 2]),
        lambda: grower("Reshape", x, [batch, depth, width, height]),
        lambda: grower("Pad", x, [0, 0, 1, 0, 0, 0, 0, 1], grower.pick(0.0, 0.5)),
        lambda: grower("Slice", x, [0], [width], [3], [2]),
        lambda: grower("Concat", x, grower.weights(batch, 2, height, width), axis=1),
        lambda: grower("Concat", grower("Concat", x, grower.twin(x), axis=2), x, axis=2),
    )()
    return convolve(grower, apply_function(grower, x) if grower.chance(0.4) else x)


def draw_graph(rng: np.random.Generator) -> Graph:
    """Return a few such blocks. Later blocks may read the float results of earlier ones."""
    grower = OnnxGrower(rng, quantised=True)
    grower.gaps = 0
    grower.most_elements = 4000
    grower.input([1, grower.pick(2, 4, 8), grower.between(2, 6), grower.between(2, 6)])
    blocks = (convolve, add_shortcut, split_and_join, pool_and_join, rearrange, rearrange)
    grower.grow(blocks, grower.between(1, 3))
    return grower.graph
