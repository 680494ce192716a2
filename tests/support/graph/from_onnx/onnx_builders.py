"""Builds an ONNX model from nodes, with typed inputs and outputs."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto, helper, numpy_helper

node, FLOAT, INT = helper.make_node, TensorProto.FLOAT, TensorProto.INT64


def model(nodes, inputs, outputs, opset=17, **constants):
    """`outputs` have a type and a rank."""
    graph = helper.make_graph(
        nodes,
        "g",
        [helper.make_tensor_value_info(name, FLOAT, shape) for name, shape in inputs.items()],
        [helper.make_tensor_value_info(n, t, [None] * rank) for n, (t, rank) in outputs.items()],
        [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
    )
    opsets = [helper.make_opsetid("", opset)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()
