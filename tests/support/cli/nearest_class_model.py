"""A model that gives a window the class with the nearest mean."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tests.support.samples.data_set_layouts import STEPS


def nearest_class(axes: int = 3) -> bytes:
    """Return a model that answers with the whole number that is nearest to the mean of x."""
    kinds = np.arange(3, dtype="f4")
    weights = {"w": np.outer(np.eye(axes)[0], 2 * kinds).astype("f4"), "b": -(kinds**2)}
    nodes = [
        helper.make_node("ReduceMean", ["x"], ["mean"], axes=[1], keepdims=0),
        helper.make_node("Gemm", ["mean", "w", "b"], ["logits"]),
        helper.make_node("Softmax", ["logits"], ["y"]),
    ]
    shapes = {"x": [1, STEPS, axes], "y": [1, 3]}
    x, y = (helper.make_tensor_value_info(n, TensorProto.FLOAT, s) for n, s in shapes.items())
    tensors = [numpy_helper.from_array(value, name) for name, value in weights.items()]
    graph = helper.make_graph(nodes, "g", [x], [y], tensors)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    return model.SerializeToString()
