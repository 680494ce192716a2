"""Small ONNX models whose state is paired between inputs and outputs."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.draws import weights
from tests.support.compiler.operators.options import (
    UnidirectionalSequenceLSTMOptions as LSTMOptions,
)
from tests.support.compiler.operators.schema import Model, T


def two_lstms() -> bytes:
    """One step of two layers, whose four states have the same shape."""
    n = Net(1, 1, 4)
    n.inputs |= dict.fromkeys(("h1", "cell1", "h2", "cell2"), (1, 1, 8))
    x, states = "x", []
    for layer, depth in (("1", 4), ("2", 8)):
        weights = (3 * n.weights(1, 32, depth), 3 * n.weights(1, 32, 8))
        _, x, cell = n(
            "LSTM", x, *weights, "", "", f"h{layer}", f"cell{layer}", results=3, hidden_size=8
        )
        states += [x, cell]
    return n.model(n("MatMul", x, n.weights(8, 2)), *states)


def sequence_classifier(then: str | None = None) -> bytes:
    """TFLite's fused LSTM over 12 steps, whose state is in variables; `then` follows it."""
    rng, model = np.random.default_rng(0), Model()
    numbers = [model.input(T((1, 12, 3), "int8", 0.02, 0))]
    for shape in [(6, 3)] * 4 + [(6, 6)] * 4:
        numbers.append(model.add(T(shape, "int8", 2**-8, 0, weights(rng, shape))))
    biases = (T((6,), "int32", 0.02 * 2**-8, 0, np.full(6, n)) for n in (0, 40_000, 0, 0))
    numbers += [-1] * 3 + [*map(model.add, biases)] + [-1] * 2
    numbers.append(model.add(T((1, 6), "int8", 2**-7, 5, variable=True)))
    numbers += [model.add(T((1, 6), "int16", 2**-11, 0, variable=True))] + [-1] * 4
    options, result = LSTMOptions(4, 10.0, 0.0, False), T((1, 12, 6), "int8", 2**-7, 5)
    x = model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, result, options)
    model.outputs.append(model.op(then, [x], result) if then else x)
    return model.to_bytes()


node = helper.make_node


def model(nodes: list, inputs: dict, outputs: dict, **constants: object) -> bytes:
    sides = (
        [helper.make_tensor_value_info(name, TensorProto.FLOAT, x) for name, x in side.items()]
        for side in (inputs, outputs)
    )
    weights = [numpy_helper.from_array(np.float32(x), name) for name, x in constants.items()]
    graph = helper.make_graph(nodes, "net", *sides, weights)
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def accumulator(*first: object, **constants: object) -> bytes:
    """Return a model that sums what the `first` nodes make of x, and hides NaN behind a Relu."""
    nodes = [*first, node("Add", ["h", "v" if first else "x"], ["H"]), node("Relu", ["H"], ["y"])]
    return model(nodes, dict.fromkeys("xh", (1, 3)), dict.fromkeys("yH", (1, 3)), **constants)
