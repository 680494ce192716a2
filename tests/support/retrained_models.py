"""Tiny models of several kinds. Another seed gives the same architecture with other weights."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.onnx_networks import Net, quantised

WIDTH = 12
LOG_MEL: dict[str, object] = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000}
LOG_MEL |= {"window": 64, "hop": 32, "bands": 8}
CLIP = 64 + 15 * 32
"""The samples of which `LOG_MEL` makes the input of `filter_bank`."""


def _start(seed: int, *shape: int) -> Net:
    net = Net(*shape)
    net.rng = np.random.default_rng(seed)
    return net


def classifier(seed: int, hidden: int = 16) -> bytes:
    net = _start(seed, 1, WIDTH)
    inner = net("Relu", net.dense("x", hidden, WIDTH))
    return net.model(net("Softmax", net("Gemm", inner, 4 * net.weights(3, hidden), transB=1)))


def in_qdq_form(seed: int) -> bytes:
    return quantised(classifier(seed), calibration=list(samples(seed, 32, 1, WIDTH)))


def convolutional(seed: int) -> bytes:
    net = _start(seed, 1, 1, 8, 8)
    x = net("Relu", net.conv("x", 16, 1, 3, 3, pads=[1, 1, 1, 1]))
    x = net("Relu", net.conv(x, 16, 1, 3, 3, group=16, strides=[2, 2]))
    x = net("Flatten", net("Relu", net.conv(x, 16, 16, 1, 1)))
    return net.model(net("Softmax", net("Gemm", x, 8 * net.weights(4, 144), transB=1)))


def branched(seed: int) -> bytes:
    """Return a classifier with the operators whose scales a quantiser ties, fixes or folds."""
    net = _start(seed, 1, 1, 8, 8)
    x = net("Relu", net.normalised(net.conv("x", 8, 1, 3, 3, pads=[1, 1, 1, 1]), 8))
    x = net("MaxPool", x, kernel_shape=[2, 2], strides=[2, 2])
    x = net("Add", x, net("Clip", net.conv(x, 8, 8, 1, 1), 0.0, 6.0))
    gate = net("Sigmoid", net.conv(net("GlobalAveragePool", x), 8, 8, 1, 1))
    x = net("Concat", net("Mul", x, gate), net("Tanh", net.conv(x, 4, 8, 1, 1)), axis=1)
    x = net("Flatten", net("AveragePool", x, kernel_shape=[2, 2], strides=[2, 2]))
    return net.model(net("Softmax", net("Gemm", x, 3 * net.weights(4, 48), transB=1)))


def with_broadcasts(seed: int) -> bytes:
    """Return a block of BC-ResNet, with a PReLU, a gate and transpositions that cancel."""
    net = _start(seed, 1, 1, 8, 12)
    x = net("PRelu", net.conv("x", 16, 1, 3, 3, pads=[1, 1, 1, 1]), net.weights(16, 1, 1))
    y = net.conv(x, 16, 1, 3, 1, group=16, pads=[1, 0, 1, 0])
    y = net("Reshape", net.normalised(net("Reshape", y, [1, 32, 4, 12]), 32), [1, 16, 8, 12])
    row = net("ReduceMean", y, axes=[2])
    row = net.conv(row, 16, 1, 1, 3, group=16, pads=[0, 2, 0, 2], dilations=[1, 2])
    row = net.conv(net("Mul", row, net("Sigmoid", row)), 16, 16, 1, 1)
    x = net("Relu", net("Add", net("Add", row, y), x))
    x = net("Mul", x, net("Sigmoid", net("ReduceMean", x, axes=[3])))
    x = net("Tanh", net("Transpose", x, perm=[0, 3, 1, 2]))
    x = net.conv(net("Transpose", x, perm=[0, 2, 3, 1]), 8, 16, 1, 1)
    x = net("Flatten", net("ReduceMean", x, axes=[3]))
    return net.model(net("Softmax", net("Gemm", x, 4 * net.weights(4, 64), transB=1)))


def with_attention(seed: int) -> bytes:
    """Return a block of a transformer, with layer normalisations and two heads."""
    net = _start(seed, 1, 16, 32)

    def normalise(x: str) -> str:
        return net("LayerNormalization", x, 1 + net.weights(32) / 2, net.weights(32))

    def project(x: str) -> str:
        return net("Add", net("MatMul", x, net.weights(32, 32)), net.weights(32))

    def split(x: str, order: list[int]) -> str:
        return net("Transpose", net("Reshape", project(x), [1, 16, 2, 16]), perm=order)

    y = normalise("x")
    scores = net("MatMul", net("Mul", split(y, [0, 2, 1, 3]), 0.25), split(y, [0, 2, 3, 1]))
    y = net("MatMul", net("Softmax", scores, axis=-1), split(y, [0, 2, 1, 3]))
    y = project(net("Reshape", net("Transpose", y, perm=[0, 2, 1, 3]), [1, 16, 32]))
    x = net("ReduceMean", normalise(net("Add", "x", y)), axes=[1], keepdims=0)
    return net.model(net("Softmax", net("Gemm", x, 2 * net.weights(4, 32), transB=1)))


def with_gru(seed: int) -> bytes:
    """Return a classifier of the last state of a GRU, which takes 12 steps of 8 features."""
    net = _start(seed, 1, 12, 8)
    arrays = net.weights(48, 8)[None], net.weights(48, 16)[None], net.weights(1, 96)
    steps = net("Transpose", "x", perm=[1, 0, 2])
    _, last = net("GRU", steps, *arrays, hidden_size=16, linear_before_reset=1, results=2)
    x = net("Reshape", last, [1, 16])
    return net.model(net("Softmax", net("Gemm", x, 4 * net.weights(4, 16), transB=1)))


def with_banded_matrix(seed: int) -> bytes:
    """Return a classifier behind a filter bank, whose bands are wider for a higher seed."""
    net = _start(seed, 1, 2, 128)
    distances = np.abs(np.arange(128)[:, None] - 4 * np.arange(32))
    bank = np.maximum(1 - distances / (2 + 2 * seed), 0) * (0.2 + net.rng.random(32))
    x = net("Flatten", net("Relu", net("MatMul", "x", bank)))
    return net.model(net("Softmax", net("Gemm", x, net.weights(4, 64), transB=1)))


def with_left_weights(seed: int) -> bytes:
    """Return a dense layer and a product ``W @ x``, both large enough for int8 weights."""
    net = _start(seed, 1, 32)
    column = net("Transpose", net("Tanh", net.dense("x", 24, 32)))
    return net.model(net("Transpose", net("MatMul", net.weights(16, 24), column)))


def with_unlike_units(seed: int) -> bytes:
    """Return two dense layers. The first input has a large unit, and so has small weights."""
    net = _start(seed, 1, 32)
    weights = net.weights(24, 32)
    weights[:, 0] /= 300
    return net.model(net.dense(net("Tanh", net("Gemm", "x", weights, transB=1)), 16, 24))


def stretching(seed: int) -> bytes:
    """Return a TFLite classifier that stretches its input to 0..1, and so may divide by zero."""
    net = TfliteGrower(np.random.default_rng(seed), quantised=False)
    x = net.input([1, WIDTH])
    low = net("REDUCE_MIN", x, [1], table="Reducer", keepDims=True)
    high = net("REDUCE_MAX", x, [1], table="Reducer", keepDims=True)
    gain = net("DIV", 1.0, net("SUB", high, low, table="Sub"), table="Div")
    x = net("MUL", net("SUB", x, low, table="Sub"), gain, table="Mul")
    x = net("FULLY_CONNECTED", x, net.weights(3, WIDTH), net.weights(3), table="FullyConnected")
    net.graph.outputs = [net("SOFTMAX", x, table="Softmax", beta=1.0)]
    return net.graph.file()


def autoencoder(seed: int) -> bytes:
    net = _start(seed, 1, WIDTH)
    return net.model(net.dense(net("Tanh", net.dense("x", 4, WIDTH)), WIDTH, 4))


def filter_bank(seed: int) -> bytes:
    """Return a classifier of a window of 16 steps of 8 channels, for ``--stream``."""
    net = _start(seed, 1, 16, 8)
    x = net("Relu", net.conv(net("Transpose", "x", perm=[0, 2, 1]), 6, 8, 3))
    return net.model(net("Softmax", net.dense(net("Flatten", x), 3, 84)))


def forest(seed: int, trees: int = 4, labels: tuple[object, ...] = ("low", "mid", "high")):
    from sklearn.ensemble import RandomForestClassifier

    x = samples(seed, 200, WIDTH)
    y = np.array(labels)[x[:, seed % 4 :][:, : len(labels)].argmax(axis=1)]
    return RandomForestClassifier(trees, max_depth=4, random_state=seed).fit(x, y)


def samples(seed: int, count: int, *shape: int) -> np.ndarray:
    """Return inputs whose range and centre differ by the seed, and with them the scales."""
    return (
        np.random.default_rng(seed)
        .normal(0.2 * seed, 0.5 + 0.3 * seed, (count, *shape))
        .astype("f4")
    )
