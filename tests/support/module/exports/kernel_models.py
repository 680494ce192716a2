"""Small models that together reach every kernel with assembly, intrinsics or vectors."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import prod

import numpy as np
from tflite import TensorType

from tests.support.compiler import onnx_networks, rounded_networks
from tests.support.compiler.chain_graphs import Chain
from tests.support.compiler.operators import networks
from tests.support.compiler.operators.options import (
    AddOptions,
    BatchMatMulOptions,
    ConcatenationOptions,
    Conv2DOptions,
    FullyConnectedOptions,
    MulOptions,
    Pool2DOptions,
    ReducerOptions,
    ResizeBilinearOptions,
    SoftmaxOptions,
    SubOptions,
    SVDFOptions,
    TransposeConvOptions,
)
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.sequence_layers import lstm
from tests.support.project.project import ROOT

_SAME, _VALID = 0, 1


def _weights(*shape: int, taps: int = 0) -> np.ndarray:
    """Return weights with which a layer's outputs are about as large as its inputs."""
    most = min(127, int(577 / (taps or prod(shape[1:])) ** 0.5))
    return np.random.default_rng(prod(shape)).integers(-most, most + 1, shape).astype(np.int8)


def _dense(model: Model, x: int, channels: int, kind: tuple) -> int:
    data, scale = _weights(channels, prod(model.tensors[x].shape)), 0.003
    weights = model.add(T(data.shape, "int8", scale, 0, data))
    return model.op(
        "FULLY_CONNECTED", (x, weights, -1), T((1, channels), *kind), FullyConnectedOptions(0)
    )


def _other_windows(m: Model, x: int) -> list[int]:
    """A transposed convolution of x [1, 6, 6, 12], a depthwise 7×7 one, and large pools."""
    kind, shape = networks.KIND, (1, 12, 12, 6)
    weights, bias = networks.filter_of(m, _weights(6, 3, 3, 12, taps=27), 0)
    inputs = networks.int32(m, shape), weights, x, bias
    y = m.op("TRANSPOSE_CONV", inputs, T(shape, *kind), TransposeConvOptions(_SAME, 2, 2, 0))
    y = networks.depthwise(m, y, _weights(1, 7, 7, 6, taps=49), shape)
    options = Pool2DOptions(_VALID, 3, 3, 3, 3, 0)
    z = m.op("MAX_POOL_2D", (y,), T((1, 4, 4, 6), *kind), options)
    small = networks.depthwise(m, z, _weights(1, 3, 3, 6, taps=9), (1, 4, 4, 6))
    tiny = networks.conv(m, small, _weights(5, 1, 1, 6), (1, 4, 4, 5))
    return [tiny, m.op("AVERAGE_POOL_2D", (y,), T((1, 4, 4, 6), *kind), options)]


def int8() -> bytes:
    """Each kind of layer twice: large enough for a fast kernel, and too small for one."""
    m, kind = Model(), networks.KIND
    x = networks.conv(m, m.input(T((1, 12, 12, 8), *kind)), _weights(28, 1, 1, 8), (1, 12, 12, 28))
    y = networks.depthwise(m, x, _weights(1, 3, 3, 28, taps=9), (1, 12, 12, 28))
    x = m.op("ADD", (x, y), T((1, 12, 12, 28), *kind), AddOptions(0))
    x = networks.conv(m, x, _weights(12, 3, 3, 28), (1, 6, 6, 12), stride=2)
    x = networks.conv(m, x, _weights(12, 3, 3, 12), (1, 6, 6, 12))  # Winograd's, if asked for
    y = networks.depthwise(m, x, _weights(1, 3, 3, 12, taps=9), (1, 6, 6, 12))
    x = m.op("ADD", (x, y), T((1, 6, 6, 12), *kind), AddOptions(0))
    m.outputs += _other_windows(m, x)
    y = networks.conv(m, x, _weights(5, 3, 3, 12), (1, 6, 6, 5))
    for pool in ("MAX_POOL_2D", "AVERAGE_POOL_2D"):
        m.outputs.append(
            m.op(pool, (y,), T((1, 3, 3, 5), *kind), Pool2DOptions(_VALID, 2, 2, 2, 2, 0))
        )
    x = _dense(m, _dense(m, x, 24, kind), 10, kind)
    m.outputs += [x, m.op("SOFTMAX", (x,), T((1, 10), "int8", 1 / 256, -128), SoftmaxOptions(1.0))]
    return m.to_bytes()


def int16() -> bytes:
    """With biases of 64 bits sums are scaled in 32, with those of 32 bits in 64."""
    m, kind = Model(), ("int16", 2.0**-10, 0)
    x = m.input(T((1, 10, 10, 8), *kind))

    def weighted(data: np.ndarray, axis: int, bias: str) -> tuple[int, int]:
        channels = data.shape[axis]
        scales, biases = np.full(channels, 0.003, np.float32), np.arange(channels) * 999
        return (
            m.add(T(data.shape, "int8", list(scales), 0, data, axis)),
            m.add(T((channels,), bias, list(scales * kind[1]), 0, biases)),
        )

    for bias in ("int64", "int32"):
        options = Conv2DOptions(_SAME, 1, 1, 1, 1, 0, getattr(TensorType, bias.upper()))
        numbers = weighted(_weights(8, 3, 3, 8), 0, bias)
        x = m.op("CONV_2D", (x, *numbers), T((1, 10, 10, 8), *kind), options)
    options = networks.DepthwiseConv2DOptions(_VALID, 1, 1, 1, 1, 1, 0)
    numbers = weighted(_weights(1, 3, 3, 8, taps=9), 3, "int64")
    m.outputs.append(m.op("DEPTHWISE_CONV_2D", (x, *numbers), T((1, 8, 8, 8), *kind), options))
    return m.to_bytes()


def decoder() -> bytes:
    """Groups, overlapping pools, a resize and moves of int8; int16 pools, means and attention."""
    m, kind, overlapping = Model(), networks.KIND, Pool2DOptions(_SAME, 1, 1, 3, 3, 0)
    x = networks.conv(m, m.input(T((1, 10, 10, 18), *kind)), _weights(12, 3, 3, 6), (1, 10, 10, 12))
    y = m.op("MAX_POOL_2D", (x,), m.tensors[x], overlapping)
    z = networks.conv(m, y, _weights(6, 3, 3, 6), (1, 10, 10, 6))
    z = m.op("AVERAGE_POOL_2D", (z,), m.tensors[z], overlapping)
    inputs = z, networks.int32(m, (12, 12))
    z = m.op("RESIZE_BILINEAR", inputs, T((1, 12, 12, 6), *kind), ResizeBilinearOptions())
    z = m.op("TRANSPOSE", (z, networks.int32(m, (0, 3, 1, 2))), T((1, 6, 12, 12), *kind))
    margins = networks.int32(m, ((0, 0), (1, 0), (1, 1), (0, 0)))
    m.outputs.append(m.op("PAD", (z, margins), T((1, 7, 14, 12), *kind)))
    m.outputs.append(
        m.op("CONCATENATION", (z, z), T((1, 6, 12, 24), *kind), ConcatenationOptions(3, 0))
    )
    x = m.op("QUANTIZE", (x,), T((1, 10, 10, 12), "int16", kind[1] / 128, 0))
    y, z = (m.op(f"{n}_POOL_2D", (x,), m.tensors[x], overlapping) for n in ("MAX", "AVERAGE"))
    for axes, shape in (((1, 2), (1, 12)), ((3,), (1, 10, 10))):
        mean = replace(m.tensors[x], shape=shape)
        m.outputs.append(m.op("MEAN", (x, networks.int32(m, axes)), mean, ReducerOptions(False)))
    y = m.op("ADD", (y, m.op("MINIMUM", (x, z), m.tensors[x])), m.tensors[x], AddOptions(0))
    product = T((1, 10, 10, 10), "int16", 8 * kind[1] ** 2, 0)
    m.outputs.append(m.op("BATCH_MATMUL", (y, z), product, BatchMatMulOptions(False, True)))
    return m.to_bytes()


def broadcasts() -> bytes:
    """PRELU, MUL and ADD with an operand that repeats, and means of rows and of channels."""
    m, kind, shape = Model(), networks.KIND, (1, 16, 16, 18)
    x = m.input(T(shape, *kind))
    slopes = m.add(T((1, 1, 18), "int8", 0.003, 0, _weights(1, 1, 18)))
    x = m.op("PRELU", (x, slopes), T(shape, "int8", 0.7 * kind[1], -60))
    x = m.op("MUL", (x, slopes), T(shape, "int8", 0.3 * kind[1], 5), MulOptions(0))
    for axis in (1, 3):
        kept = tuple(1 if at == axis else side for at, side in enumerate(shape))
        mean = m.op("MEAN", (x, networks.int32(m, (axis,))), T(kept, *kind), ReducerOptions(True))
        x = m.op("ADD", (x, mean), T(shape, *kind), AddOptions(0))
    m.outputs.append(x)
    return m.to_bytes()


def chains() -> bytes:
    """Swish, a gate and a residual sum of int16, then tanh and hard swish; the same of int8."""
    models = []
    for dtype in ("int16", "int8"):
        chain = Chain(0, dtype, (1, 9, 7, 13))
        x = chain.residual(chain.gate(chain.swish(chain.input(12))))
        models.append(chain.finish(x, chain.hard_swish(chain.curve("TANH", x))))
    return merged(models).to_bytes()


def attention() -> bytes:
    """Depthwise layers with three taps, the two products of attention, and a layer norm."""
    m = Model()
    kind = networks.KIND
    shape = (1, 12, 12, 20)
    x = networks.depthwise(m, m.input(T(shape, *kind)), _weights(1, 3, 1, 20, taps=3), shape)
    y = networks.depthwise(m, x, _weights(1, 1, 3, 20, taps=3), shape)
    scores = T((1, 12, 12, 12), "int8", 400 * kind[1] ** 2, 5)
    z = m.op("BATCH_MATMUL", (x, y), scores, BatchMatMulOptions(False, True))
    mixed = T(shape, "int8", 300 * 400 * kind[1] ** 3, -7)
    m.outputs.append(m.op("BATCH_MATMUL", (z, y), mixed, BatchMatMulOptions(False, False)))
    axis = networks.int32(m, [3])
    rows = (1, 12, 12, 1)
    mean = m.op("MEAN", (y, axis), T(rows, "int8", 0.01, 2), ReducerOptions(True))
    centred = m.op("SUB", (y, mean), T(shape, "int8", 0.047, 3), SubOptions(0, False))
    squares = m.op("MUL", (centred, centred), T(shape, "int8", 0.06, -128), MulOptions(0))
    variance = m.op("MEAN", (squares, axis), T(rows, "int8", 0.02, -128), ReducerOptions(True))
    factor = m.op("RSQRT", (variance,), T(rows, "int8", 0.02, -128))
    m.outputs.append(m.op("MUL", (centred, factor), T(shape, "int8", 0.03, 1), MulOptions(0)))
    return m.to_bytes()


def signals() -> bytes:
    """Long windows of one channel, along rows and along columns, and a depth multiplier."""
    m = Model()
    x = m.input(T((1, 12, 40, 1), *networks.KIND))
    m.outputs.append(networks.conv(m, x, _weights(6, 9, 1, 1), (1, 12, 40, 6)))
    x = networks.conv(m, x, _weights(8, 1, 23, 1), (1, 12, 40, 8))
    numbers = networks.filter_of(m, _weights(1, 12, 1, 16, taps=12), 3)
    options = networks.DepthwiseConv2DOptions(_VALID, 1, 1, 2, 1, 1, 0)
    result = T((1, 1, 40, 16), *networks.KIND)
    m.outputs.append(m.op("DEPTHWISE_CONV_2D", (x, *numbers), result, options))
    return m.to_bytes()


def real() -> bytes:
    """Our float kernels, and between them operators that TVM generates."""
    n = onnx_networks.Net(1, 3, 6, 6)
    x = n("Relu", n.conv("x", 8, 3, 3, 3, pads=[1, 1, 1, 1]))
    y = n.conv(n.conv(x, 8, 1, 3, 3, group=8, auto_pad="SAME_UPPER"), 8, 8, 1, 1)
    x = n("MaxPool", n("Add", y, x), kernel_shape=[2, 2], strides=[2, 2])
    x = n.dense(n("Flatten", x), 12, 72)
    x = n("LayerNormalization", n.needing_tvm(n("Erf", x), 1, 12), n.weights(12), n.weights(12))
    return n.model(n("Softmax", x), n("Tanh", x), n("Mul", n("Abs", x), x))


def hybrid() -> bytes:
    """Dynamic range: the second layer rounds the first one's floats, so their last bit matters."""
    m = Model()
    x = m.input(T((1, 8, 8, 4), "float32"))
    for depth, channels in ((4, 8), (8, 6)):
        data, bias = _weights(channels, 3, 3, depth), np.linspace(-1, 1, channels)
        numbers = (
            m.add(T(data.shape, "int8", 0.003, 0, data)),
            m.add(T(bias.shape, "float32", data=bias)),
        )
        options = Conv2DOptions(_SAME, 1, 1, 1, 1, 0)
        x = m.op("CONV_2D", (x, *numbers), T((1, 8, 8, channels), "float32"), options)
    m.outputs.append(x)
    return m.to_bytes()


def sequences() -> bytes:
    """An LSTM, attention to its steps, an SVDF, and the fast kernels of layers without weights."""
    m, kind, share = Model(), networks.KIND, ("int8", 1 / 256, -128)
    lstm(m, np.random.default_rng(0), 6, 35, -13, steps=23)
    x = m.outputs.pop()
    x = m.op("RESHAPE", (x,), replace(m.tensors[x], shape=(23, 35)))
    y = m.op("BATCH_MATMUL", (x, x), T((23, 23), *kind), BatchMatMulOptions(False, True))
    y = m.op("SOFTMAX", (y,), T((23, 23), *share), SoftmaxOptions(1.0))
    y = m.op("BATCH_MATMUL", (y, x), T((23, 35), "int8", 0.004, 3), BatchMatMulOptions())
    y = m.op("SQUARED_DIFFERENCE", (x, y), T((23, 35), "int8", 0.004, -128))
    y = m.op("DEQUANTIZE", (m.op("LOGISTIC", (y,), T((23, 35), *share)),), T((23, 35), "float32"))
    m.outputs.append(m.op("QUANTIZE", (y,), T((23, 35), "int8", 0.003, -128)))
    inputs = (
        x,
        m.add(T((3, 35), "int8", 0.003, 0, _weights(3, 35))),
        m.add(T((3, 12), "int16", 2.0**-13, 0, 50 * _weights(3, 12).astype(np.int16))),
        m.add(T((3,), "int32", 2.0**-25, 0, np.arange(3))),
        m.add(T((23, 36), "int16", 2.0**-12, 0, variable=True)),
    )
    m.outputs.append(m.op("SVDF", inputs, T((23, 3), "int8", 0.01, 5), SVDFOptions(1, 0)))
    return m.to_bytes()


def gated() -> bytes:
    """A GRU of floats."""
    n = onnx_networks.Net(4, 1, 3)
    return n.model(n("GRU", "x", n.weights(1, 21, 3), n.weights(1, 21, 7), hidden_size=7))


def rounded() -> bytes:
    """An LSTM and a long dense layer with int8 weights."""
    n = onnx_networks.Net(2, 1, 101)
    x = n("LSTM", "x", n.weights(80, 101)[None], n.weights(80, 20)[None], hidden_size=20)
    x = n.dense(n("Tile", n("Reshape", x, [1, 40]), [1, 13]), 4, 520)
    return rounded_networks.with_int8_weights(n.model(x))


def classical() -> bytes:
    """A vote of a forest, an SVM and nearest neighbours."""
    from skl2onnx import to_onnx
    from sklearn.ensemble import RandomForestClassifier, VotingClassifier
    from sklearn.neighbors import KNeighborsClassifier
    from sklearn.svm import SVC

    x = np.random.default_rng(0).normal(size=(45, 6)).astype(np.float32)
    members = [
        ("forest", RandomForestClassifier(5, max_depth=3, random_state=0)),
        ("svm", SVC(probability=True, random_state=0)),
        ("neighbours", KNeighborsClassifier(3)),
    ]
    vote = VotingClassifier(members, voting="soft", flatten_transform=False)
    vote.fit(x, x[:, :3].argmax(axis=1))
    return to_onnx(vote, x[:1], options={"zipmap": False}, target_opset=18).SerializeToString()


def qdq() -> bytes:
    """Quantised ONNX, with floats at both ends."""
    return onnx_networks.quantised(onnx_networks.classifier())


def digits() -> bytes:
    return (ROOT / "examples/digits/digits_int8.tflite").read_bytes()


def tiny() -> bytes:
    """Floats for a core with 16-bit addresses."""
    n = onnx_networks.Net(1, 2, 4, 4)
    return n.model(n("Softmax", n.dense(n("Flatten", n("Relu", n.conv("x", 3, 2, 3, 3))), 4, 12)))


@dataclass(frozen=True)
class Recipe:
    """A model, and how it is compiled."""

    make: Callable[[], bytes]
    suffix: str
    options: tuple[str, ...] = ()
    objective: str = "latency"

    def arguments(self, board: str) -> list[str]:
        """Return the options of `tinymlaas compile`; they leave it one candidate."""
        pinned = (f"objective={self.objective}", *self.options)
        if "specialise=off" not in pinned:
            pinned += ("specialise=on",)
        options = (f"--option={option}" for option in pinned)
        return ["--board", board, "--compiler", "native", *options, "--first", "--json"]


RECIPES = {
    "mixed": Recipe(int8, "tflite", ("convolution=winograd",)),
    "generic": Recipe(int8, "tflite", ("specialise=off",)),
    "wide": Recipe(int16, "tflite"),
    "decoder": Recipe(decoder, "tflite"),
    "broadcasts": Recipe(broadcasts, "tflite"),
    "chains": Recipe(chains, "tflite"),
    "signals": Recipe(signals, "tflite"),
    "real": Recipe(real, "onnx"),
    "hybrid": Recipe(hybrid, "tflite"),
    "sequences": Recipe(sequences, "tflite"),
    "attention": Recipe(attention, "tflite"),
    "gated": Recipe(gated, "onnx"),
    "rounded": Recipe(rounded, "onnx"),
    "classical": Recipe(classical, "onnx"),
    "small": Recipe(qdq, "onnx", objective="flash"),
    "digits": Recipe(digits, "tflite"),
    "tiny": Recipe(tiny, "onnx", objective="flash"),
}
_USUAL = ("mixed", "real", "hybrid")
_ALL = (*_USUAL, "wide", "decoder", "small", "sequences", "gated", "rounded")
# A board for each family of cores, and the models whose kernels differ there.
FAMILIES = {
    "rpi-pico": (*_ALL, "classical"),
    "mps2-an385": ("mixed", "real"),
    "mps2-an386": (*_ALL, "generic", "broadcasts", "attention", "chains", "signals"),
    "mps2-an500": _USUAL,
    "mps2-an505": ("mixed", "real"),
    "mps3-an547": (*_ALL, "classical", "broadcasts", "attention", "chains", "signals"),
    "esp32-c3-devkitm-1": (*_ALL, "classical"),
    "arduino-mega2560": ("digits", "tiny"),
    "msp-exp430fr5994": ("digits", "tiny"),
    "x86-64": _USUAL,
    "raspberry-pi-4": _USUAL,
    "beaglebone-black": _USUAL,
    "banana-pi-f3": _USUAL,
    "visionfive-2": ("mixed", "real"),
    "wasm": _USUAL,
}
