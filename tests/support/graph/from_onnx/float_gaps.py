"""ONNX models with several float nodes between DequantizeLinear and QuantizeLinear."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto

from tests.support.compiler.onnx_networks import Net
from tests.support.graph.from_onnx.qdq_operators import stepped

SHAPE = (1, 8, 4, 6)


def convolve(net: Net, x: str, channels: int = 8) -> str:
    """Add an int8 convolution of the dequantised `x`, whose results reach from −4 to 4."""
    steps = net.rng.integers(-127, 128, (channels, channels, 1, 1), np.int8)
    weights = net("DequantizeLinear", steps, 0.008, np.int8(0))
    return stepped(net, net("Conv", x, weights), 0.032, 3)


def silu(net: Net, x: str) -> str:
    return net("Mul", x, net("Sigmoid", x))


def _gelu(net: Net, x: str) -> str:
    step = net("Add", net("Erf", net("Div", x, 2**0.5)), 1.0)
    return net("Mul", net("Mul", x, step), np.full(SHAPE, 0.5))


def _split_and_join(net: Net, x: str) -> str:
    """YOLOv8's block C2f."""
    first, second = net("Split", silu(net, x), [4, 4], axis=1, results=2)
    second = stepped(net, second, 0.017, -111)
    total = net("Add", second, silu(net, convolve(net, second, 4)))
    return net("Concat", first, second, total, axis=1)


def _pool_and_join(net: Net, x: str) -> str:
    """YOLOv8's block SPPF."""
    parts = [silu(net, x)]
    for _ in range(2):
        parts.append(net("MaxPool", parts[-1], kernel_shape=[3, 3], pads=[1] * 4))
    return net("Concat", *parts, axis=1)


# Of a dequantised x of that `SHAPE`.
FUNCTIONS = {
    "SiLU": silu,
    "GELU": _gelu,
    "Mish": lambda net, x: net("Mul", x, net("Tanh", net("Softplus", x))),
    "hard swish": lambda net, x: net("Mul", x, net("HardSigmoid", x, alpha=1 / 6)),
    "two ReLUs": lambda net, x: net(
        "Sub", net("Relu", x), net("Mul", net("Relu", net("Neg", x)), 0.1)
    ),
    "choice": lambda net, x: net("Where", net("Greater", x, 0.3), x, net("Sin", x)),
    "mask": lambda net, x: net("Mul", x, net("Cast", net("Less", x, 1.0), to=TensorProto.FLOAT)),
}
BLOCKS = {
    "split, sum and join": _split_and_join,
    "pools": _pool_and_join,
    "enlarged": lambda net, x: net("Resize", silu(net, x), "", [1.0, 1.0, 2.0, 2.0]),
    "padded": lambda net, x: net("Pad", silu(net, x), [0, 0, 1, 0, 0, 0, 0, 1]),
    "function of a slice": lambda net, x: net("Tanh", net("Slice", silu(net, x), [1], [5], [1])),
    "every second column": lambda net, x: net("Slice", silu(net, x), [0], [6], [3], [2]),
    "joined twice": lambda net, x: net("Concat", net("Concat", x, silu(net, x), axis=1), x, axis=1),
    "clamped difference": lambda net, x: net("Relu", net("Sub", silu(net, convolve(net, x)), x)),
    "sum of two functions": lambda net, x: net("Add", net("Tanh", convolve(net, x)), silu(net, x)),
}
CASES = FUNCTIONS | BLOCKS


def build_case(case: str) -> bytes:
    """Return a convolution, the float nodes of `case`, and a rounding of their result."""
    net = Net(*SHAPE)
    return net.model(stepped(net, CASES[case](net, convolve(net, stepped(net, "x"))), 0.031, -90))
