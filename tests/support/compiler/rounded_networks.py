"""Float networks whose layers suit int8 weights, in shapes that leave tiles partly filled."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.onnx_networks import Net
from tinymlaas.prepare.quantise.int8_weights import round_weights
from tinymlaas.prepare.quantise.source_model import read_float_model


def with_int8_weights(model: bytes) -> bytes:
    return round_weights(*read_float_model(model, "model", {})).model


def dense(inputs: int, outputs: int, batch: int = 1) -> bytes:
    n = Net(batch, inputs)
    return n.model(n.dense("x", outputs, inputs))


def largest_sums(inputs: int) -> bytes:
    """With an input of equal values, the first two sums are as large as any can be."""
    n = Net(1, inputs)
    weights = np.stack([np.ones(inputs), -np.ones(inputs), np.zeros(inputs), n.weights(inputs)])
    return n.model(n("MatMul", "x", weights.T))


def pointwise() -> bytes:
    """A folded normalisation, a residual, a clamp, a stride, and a flattened image."""
    n = Net(1, 18, 3, 4)
    x = n("Relu", n.normalised(n.conv("x", 21, 18, 1, 1), 21))
    x = n("Clip", n("Add", n.conv(x, 21, 21, 1, 1), x), -0.5, 0.5)
    x = n.conv(x, 16, 21, 1, 1, strides=[2, 2])
    return n.model(n.dense(n("Flatten", x), 5, 64))


def recurrent(
    kind: str, inputs: int, units: int, *, peepholes: bool = False, **attributes
) -> bytes:
    n = Net(3, 2, inputs)
    ways = 2 if attributes.get("direction") == "bidirectional" else 1
    rows = units * {"LSTM": 4, "GRU": 3, "RNN": 1}[kind]
    arrays = [n.weights(ways * rows, size).reshape(ways, rows, size) for size in (inputs, units)]
    arrays.append(n.weights(ways, 2 * rows))
    if peepholes:
        arrays += ["", "", "", n.weights(ways, 3 * units)]
    return n.model(n(kind, "x", *arrays, hidden_size=units, **attributes))


def cell(seed: int = 1) -> bytes:
    """One step of a GRU with its state as an input and an output, and a dense layer."""
    n = Net(1, 1, 20)
    n.rng = np.random.default_rng(seed)
    n.inputs["h"] = (1, 1, 33)
    arrays = n.weights(99, 20)[None], n.weights(99, 33)[None], n.weights(1, 198)
    _, state = n("GRU", "x", *arrays, "", "h", hidden_size=33, results=2)
    return n.model(n("MatMul", state, n("Transpose", n.weights(9, 33))), state)
