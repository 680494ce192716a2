"""Turns the 4-bit constants that DequantizeLinear reads into int8 with the same numbers.

Every compiler reads those. Ours finds that they take few values, and can pack them again.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import remove_unused_nodes
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import operator_name


def widen_int4(model: Any) -> bool:
    """Convert an ONNX model's 4-bit weights to int8 in place; return whether it had any.

    Activations of 4 bits stay as they are, since int8 would not saturate where they do.
    """
    from onnx import TensorProto, numpy_helper

    graph = model.graph
    int4_types = (TensorProto.INT4, TensorProto.UINT4)
    stored = {tensor.name: tensor for tensor in graph.initializer}
    for node in graph.node:
        if node.op_type == "Constant" and [attr.name for attr in node.attribute] == ["value"]:
            stored[node.output[0]] = node.attribute[0].t
    if all(tensor.data_type not in int4_types for tensor in stored.values()):
        return False
    int4_values: dict[str, Array] = {
        name: numpy_helper.to_array(tensor)
        for name, tensor in stored.items()
        if tensor.data_type in int4_types
    }
    used_names = {*stored, *(name for node in graph.node for name in node.output)}
    widened: dict[str, str] = {}
    for node in graph.node:
        kind = operator_name(node)
        operands = [name for name in node.input if name]
        if (
            kind == "QuantizeLinear"
            and int4_values.keys() & operands
            and stored.keys() >= set(operands)
        ):
            # Training leaves float weights, and a node that rounds them.
            arrays = [numpy_helper.to_array(stored[name]) if name else None for name in node.input]
            int4_values.update(
                zip(node.output, evaluate(node, arrays, model.opset_import) or (), strict=False)
            )
        elif kind == "DequantizeLinear" and int4_values.keys() >= {*operands[:1], *operands[2:]}:
            for position in range(0, len(operands), 2):  # the integers, and their zero point
                if operands[position] not in widened:
                    name = widened[operands[position]] = _unique_name(
                        f"{operands[position]}/int8", used_names
                    )
                    wide = int4_values[operands[position]].astype(np.int8)
                    graph.initializer.append(numpy_helper.from_array(wide, name))
                node.input[position] = widened[operands[position]]
    if widened:
        remove_unused_nodes(graph)
        remaining_constants = {tensor.name for tensor in graph.initializer}
        inputs = [
            graph_input
            for graph_input in graph.input
            if graph_input.name in remaining_constants or graph_input.name not in stored
        ]
        del graph.input[:], graph.value_info[:]
        graph.input.extend(inputs)
    return bool(widened)


def _unique_name(name: str, used_names: set[str]) -> str:
    while name in used_names:
        name += "_"
    return name
