"""Builds and runs ONNX models with the operators of classical learning."""

from __future__ import annotations

import numpy as np
import onnx
from onnx import TensorProto, helper

from tests.support.workers.compilers.tvm.onnx_models import reference

FEATURES = 4


def model(nodes, outputs, batch: int | str = 1) -> bytes:
    graph = helper.make_graph(
        nodes,
        "learnt",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, (batch, FEATURES))],
        outputs,
    )
    sets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 3)]
    return helper.make_model(graph, opset_imports=sets, ir_version=8).SerializeToString()


def ml(operator: str, inputs="x", outputs="y", **attributes) -> onnx.NodeProto:
    return helper.make_node(
        operator, inputs.split(), outputs.split(), domain="ai.onnx.ml", **attributes
    )


def value(name: str, kind=TensorProto.FLOAT, shape=None) -> onnx.ValueInfoProto:
    return helper.make_tensor_value_info(name, kind, shape)


def run(data: bytes, x: np.ndarray) -> list:
    return reference(data, [x])
