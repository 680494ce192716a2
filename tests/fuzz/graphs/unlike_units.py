"""Dense networks on columns whose units differ by up to a million, for ``--int8-weights``."""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.graph import Graph
from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.tflite_graph import TfliteGrower

_SAMPLES = 40
_MAX_ERROR = 0.1  # of the answers' deviation


def draw_graph(rng: np.random.Generator) -> Graph:
    """Return a network whose scaler is folded into its first layer, as converters do it."""
    n = (OnnxGrower if rng.random() < 0.5 else TfliteGrower)(rng, quantised=False)
    columns = n.between(16, 60)
    is_odd = rng.random(columns) < n.pick(0, 0.05, 0.2, 1)
    deviations = 10 ** (rng.uniform(-3, 3, columns) * is_odd)
    means = deviations * rng.normal(size=columns) * np.where(is_odd, n.pick(0, 3, 300), 1)
    x = n.given(list(rng.normal(means, deviations, (_SAMPLES, 1, columns)).astype("f4")))
    for _ in range(n.between(1, 3)):
        weights = n.weights(n.between(16, 48), n.shape(x)[1])
        bias = n.weights(len(weights))
        if x in n.graph.inputs:
            weights = weights / deviations
            bias = bias - weights @ means
        if isinstance(n, OnnxGrower):
            x = n(n.pick("Relu", "Tanh"), n("Gemm", x, weights, bias, transB=1))
        else:
            x = n("FULLY_CONNECTED", x, weights, bias, table="FullyConnected")
            x = n(n.pick("RELU", "TANH"), x)
    n.graph.outputs = [x]
    return n.graph


def find_loss(graph: Graph, got: list[list[np.ndarray]]) -> str:
    """Return how far the outputs `got` are from the float network's; nothing if that is little."""
    wanted = np.array([*map(graph.reference(), graph.samples())])
    error = np.sqrt(np.mean((got - wanted) ** 2) / wanted.var(axis=0).mean())
    return "" if error <= _MAX_ERROR else f"off by {error:.0%} of the deviation"
