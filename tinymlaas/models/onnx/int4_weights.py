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
    narrow = (TensorProto.INT4, TensorProto.UINT4)
    stored = {each.name: each for each in graph.initializer}
    for node in graph.node:
        if node.op_type == "Constant" and [each.name for each in node.attribute] == ["value"]:
            stored[node.output[0]] = node.attribute[0].t
    if all(each.data_type not in narrow for each in stored.values()):
        return False
    int4_values: dict[str, Array] = {
        name: numpy_helper.to_array(each)
        for name, each in stored.items()
        if each.data_type in narrow
    }
    taken = {*stored, *(name for node in graph.node for name in node.output)}
    widened: dict[str, str] = {}
    for node in graph.node:
        kind = operator_name(node)
        given = [name for name in node.input if name]
        if kind == "QuantizeLinear" and int4_values.keys() & given and stored.keys() >= set(given):
            # Training leaves float weights, and a node that rounds them.
            arrays = [numpy_helper.to_array(stored[name]) if name else None for name in node.input]
            int4_values.update(
                zip(node.output, evaluate(node, arrays, model.opset_import) or (), strict=False)
            )
        elif kind == "DequantizeLinear" and int4_values.keys() >= {*given[:1], *given[2:]}:
            for at in range(0, len(given), 2):  # the integers, and their zero point
                if given[at] not in widened:
                    name = widened[given[at]] = _unique_name(f"{given[at]}/int8", taken)
                    wide = int4_values[given[at]].astype(np.int8)
                    graph.initializer.append(numpy_helper.from_array(wide, name))
                node.input[at] = widened[given[at]]
    if widened:
        remove_unused_nodes(graph)
        left = {each.name for each in graph.initializer}
        inputs = [each for each in graph.input if each.name in left or each.name not in stored]
        del graph.input[:], graph.value_info[:]
        graph.input.extend(inputs)
    return bool(widened)


def _unique_name(name: str, taken: set[str]) -> str:
    while name in taken:
        name += "_"
    return name
