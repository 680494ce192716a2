"""Tiny models of several kinds. Another seed gives the same architecture with other weights."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.unit.compiler.onnx_networks import Net, quantised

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
