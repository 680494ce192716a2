"""Models whose inputs differ widely in their size or their units."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.single_graphs import tflite
from tests.support.compiler.onnx_networks import Net

LOUDNESS = np.geomspace(30, 0.03, 48)
EVEN = np.random.default_rng(0).normal(0, 0.15, (64, 48))
W = EVEN / LOUDNESS


INPUTS = 48
RANDOM = np.random.default_rng(7)
STANDARD = RANDOM.normal(size=(300, INPUTS))


def make_model(mean, deviation, form: str = "Gemm") -> bytes:
    weights = np.random.default_rng(1).normal(0, INPUTS**-0.5, (32, INPUTS)) / deviation
    bias = 0.1 - weights @ mean
    if form == "tflite":
        t = tflite()
        y = t("FULLY_CONNECTED", t.input([1, INPUTS]), weights, bias, table="FullyConnected")
        t.graph.outputs = [t("TANH", y)]
        return t.graph.file()
    n = Net(1, INPUTS)
    if form == "LSTM":
        x = n("Reshape", "x", np.int64([1, 1, INPUTS]))
        biases = np.append(bias, 0 * bias)[None]
        return n.model(n("LSTM", x, weights[None], n.weights(1, 32, 8), biases, hidden_size=8))
    if form == "linear":
        return n.model(n("Gemm", "x", weights, bias, transB=1))
    if form == "MatMul":
        return n.model(n("Relu", n("Add", bias, n("MatMul", "x", weights.T))))
    return n.model(n("Relu", n("Gemm", "x", weights, bias, transB=1)))
