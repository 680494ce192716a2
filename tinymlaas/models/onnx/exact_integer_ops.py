"""Rewrites integer matmuls and convolutions so that onnxruntime is exact on every processor.

On x86 processors with AVX2 or AVX-512 but without VNNI, its kernels for uint8 × int8 add two
products in 16 bits and saturate: 255 × 127 twice is 64,770, but the result is 32,767 ("Quantize
ONNX Models" in onnxruntime's documentation: when to try U8U8). The kernels for uint8 × uint8 do
not. So the reference gets the same weights as uint8, with 128 added to them and to their zero
point.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tinymlaas.models.onnx.graph import copy_without_weights
from tinymlaas.models.onnx.nodes import Builder, iter_graphs, rewrite_nodes

# For each operator, the positions of the weights and of their zero point.
_WEIGHTS = {
    "MatMulInteger": (1, 3),
    "QGemm": (3, 5),
    "QLinearConv": (3, 5),
    "QLinearMatMul": (3, 5),
}
# A file without any of these bytes has none of the operators, and need not be parsed.
_MARKS = (b"MatMulInteger", b"QGemm", b"QLinear")
# The name of a tensor that was shifted to uint8: its old name, and its subgraph's number.
_MOVED = "{}/uint8{}"


def avoid_int8_saturation(data: bytes) -> bytes:
    """Return an equivalent ONNX model with uint8 weights wherever onnxruntime could saturate."""
    if not any(mark in data for mark in _MARKS):
        return data
    import onnx

    model = onnx.load_from_string(data)
    inferred = onnx.shape_inference.infer_shapes(copy_without_weights(model))
    types = dict(_iter_element_types(inferred.graph))
    for number, graph in enumerate(iter_graphs(model.graph)):
        # A subgraph's number goes into its new names, which must differ from the outer graphs'.
        _make_unsigned(graph, types, number or "")
    return bytes(model.SerializeToString())


def _iter_element_types(graph: Any) -> Iterator[tuple[str, int]]:
    for subgraph in iter_graphs(graph):
        for value in (*subgraph.input, *subgraph.value_info, *subgraph.output):
            yield value.name, value.type.tensor_type.elem_type
        for constant in subgraph.initializer:
            yield constant.name, constant.data_type


def _make_unsigned(graph: Any, types: dict[str, int], mark: int | str) -> None:
    """Give uint8 weights to each product of uint8 and int8 in `graph`, in place.

    `types` has the element type of each value, by name. `mark` ends the names of the new values.
    """
    from onnx import TensorProto

    unsigned_names: dict[str, str] = {}

    def move_weights(node: Any, nodes: Builder) -> bool:
        if node.op_type not in _WEIGHTS:
            return False
        weights, zero_point = _WEIGHTS[node.op_type]
        is_signed = types.get(node.input[weights]) == TensorProto.INT8
        # The type of the left operand is unknown after one of onnxruntime's own operators. Its
        # zero point has the same type.
        left = [types.get(name) for name in (*node.input[:1], *node.input[2:3])]
        if not (is_signed and TensorProto.UINT8 in left):
            return False
        node.input.extend([""] * (zero_point + 1 - len(node.input)))
        for position in (weights, zero_point):
            name = node.input[position]
            if name not in unsigned_names:
                unsigned_names[name] = _MOVED.format(name or f"{node.output[0]}/zero", mark)
                nodes.append(*_int8_to_uint8_nodes(name, unsigned_names[name]))
            node.input[position] = unsigned_names[name]
        nodes.append(node)
        return True

    rewrite_nodes(graph, move_weights)


def _int8_to_uint8_nodes(name: str, result: str) -> list[Any]:
    """Return nodes that turn int8 values into uint8 by adding 128; no `name` means 0."""
    import numpy as np
    from onnx import TensorProto, helper, numpy_helper

    if not name:
        zero = numpy_helper.from_array(np.array(128, np.uint8))
        return [helper.make_node("Constant", [], [result], value=zero)]
    wide, offset, sum_ = (f"{result}/{part}" for part in ("wide", "offset", "sum"))
    offset_tensor = numpy_helper.from_array(np.array(128, np.int32))
    return [
        helper.make_node("Cast", [name], [wide], to=TensorProto.INT32),
        helper.make_node("Constant", [], [offset], value=offset_tensor),
        helper.make_node("Add", [wide, offset], [sum_]),
        helper.make_node("Cast", [sum_], [result], to=TensorProto.UINT8),
    ]
