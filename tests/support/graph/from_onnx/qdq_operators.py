"""ONNX operators between DequantizeLinear and QuantizeLinear."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.onnx_networks import Net


def stepped(n: Net, x: str, scale: float = 0.03, zero: int = -7) -> str:
    steps = n("QuantizeLinear", x, scale, np.int8(zero))
    return n("DequantizeLinear", steps, scale, np.int8(zero))


def transposed(n: Net, x: str, *shape: int, **attributes) -> str:
    scales = n.rng.uniform(0.001, 0.003, shape[1])
    steps = n.rng.integers(-127, 128, shape, np.int8)
    weights = n("DequantizeLinear", steps, scales, np.zeros(shape[1], np.int8), axis=1)
    bias = n.weights(shape[1] * attributes.get("group", 1))
    return n("ConvTranspose", x, weights, bias, **attributes)


def resized(n: Net, x: str, rows: float, columns: float, **attributes) -> str:
    return n("Resize", x, "", [1.0, 1.0, rows, columns], **attributes)


# Of an int8 x of shape [1, 8, 5, 6]; and the layer that must compute it.
CASES = {
    "transposed": (lambda n, x: transposed(n, x, 8, 8, 2, 2, strides=[2, 2]), "TransposeConv"),
    "transposed as PyTorch doubles": (
        lambda n, x: transposed(
            n, x, 8, 5, 3, 3, strides=[2, 2], pads=[1] * 4, output_padding=[1, 1]
        ),
        "TransposeConv",
    ),
    "transposed in groups, dilated": (
        lambda n, x: transposed(
            n, x, 8, 3, 2, 3, group=2, dilations=[2, 1], strides=[3, 1], pads=[2, 0, 0, 1]
        ),
        "TransposeConv",
    ),
    "transposed beyond its taps": (
        lambda n, x: transposed(n, x, 8, 4, 1, 2, strides=[3, 2], output_padding=[2, 1]),
        "TransposeConv",
    ),
    "nearest": (lambda n, x: resized(n, x, 2, 3), "ResizeNearest"),
    "nearest, smaller": (
        lambda n, x: resized(n, x, 0.6, 0.5, nearest_mode="ceil"),
        "ResizeNearest",
    ),
    "bilinear": (lambda n, x: resized(n, x, 2, 2, mode="linear"), "Bilinear"),
    "bilinear, by thirds": (lambda n, x: resized(n, x, 3, 7, mode="linear"), "Bilinear"),
    "maximum of one value": (lambda n, x: n("Max", x, stepped(n, n("Tanh", x), 0.01, 3)), "Lut"),
    "maximum": (
        lambda n, x: n("Max", x, stepped(n, n("ReduceMean", x, axes=[2, 3]), 0.01, 3)),
        "Elementwise",
    ),
    "largest": (lambda n, x: n("ReduceMax", x, axes=[2, 3]), "Pool"),
    "smallest": (lambda n, x: n("ReduceMin", x, axes=[1, 3], keepdims=0), "MinMax"),
    "masked": (
        lambda n, x: n("Where", n.rng.random((5, 6)) < 0.5, x, stepped(n, n("Neg", x))),
        "Unquantised",
    ),
    "mirrored": (lambda n, x: n("Pad", x, [0, 0, 2, 1, 0, 0, 1, 0], mode="reflect"), "Move"),
    "padded with a number": (lambda n, x: n("Pad", x, [0, 1, 2, 0, 0, 0, 0, -1], 0.4), "Move"),
    "blocks": (lambda n, x: n("DepthToSpace", x, blocksize=2, mode="CRD"), "Move"),
    "tiled": (lambda n, x: n("Tile", x, [1, 1, 2, 3]), "Move"),
    "columns": (lambda n, x: n("Gather", x, [[4, -1], [0, 4]], axis=3), "Gather"),
    "squared": (lambda n, x: n("Pow", x, 2.0), "Lut"),
    "unit length": (lambda n, x: n("LpNormalization", x, axis=1), "L2Normalisation"),
    "padded average": (
        lambda n, x: n("AveragePool", x, kernel_shape=[3, 3], pads=[1] * 4),
        "Pool",
    ),
}


def model_of(case: str) -> bytes:
    n = Net(1, 8, 5, 6)
    return n.model(stepped(n, CASES[case][0](n, stepped(n, "x")), 0.025, 4))
