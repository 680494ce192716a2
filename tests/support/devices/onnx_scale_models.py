"""ONNX models whose integer inputs and outputs have scales."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto, helper, numpy_helper

QDQ = ("DequantizeLinear x s z>r", "MatMul r w>m", "QuantizeLinear m t>y")


def model(*nodes: str) -> bytes:
    """Return a model from x to y. Each node is written as ``Operator inputs>output``."""
    constants = {"s": np.float32(0.5), "z": np.int8(-3), "t": np.float32(0.25)}
    constants |= {"w": np.eye(4, dtype="float32"), "each": np.float32([1, 2, 3, 4])}
    made = []
    for node in nodes:
        operator, *inputs = node.partition(">")[0].split()
        made.append(helper.make_node(operator, inputs, [node.partition(">")[2]]))
    used = {name for node in made for name in node.input}
    graph = helper.make_graph(
        made,
        "net",
        [helper.make_tensor_value_info("x", TensorProto.INT8, [1, 4])],
        [helper.make_tensor_value_info("y", TensorProto.UINT8, [1, 4])],
        [numpy_helper.from_array(np.asarray(v), k) for k, v in constants.items() if k in used],
    )
    opsets = [helper.make_opsetid("", 13)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()
