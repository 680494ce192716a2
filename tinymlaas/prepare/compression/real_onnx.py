"""Converts a quantised ONNX model back to float by removing QuantizeLinear and DequantizeLinear."""

from __future__ import annotations

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes

_PAIR = ("QuantizeLinear", "DequantizeLinear")
# The operators after which a quantiser may have folded a ReLU into the result's range.
_RELU_FUSING_OPERATORS = ("Add", "BatchNormalization", "Conv", "Gemm", "MatMul")


def dequantise_onnx_model(data: bytes, name: str) -> bytes:
    """Return the float equivalent of the validated, QDQ-quantised ONNX model in `data`.

    Raises:
        UnsupportedModel: it computes on integers in other ways.
    """
    model = onnx.load_from_string(data)
    graph = model.graph
    constants = {
        initializer.name: numpy_helper.to_array(initializer) for initializer in graph.initializer
    }
    for node in graph.node:
        if node.op_type == "Constant" and node.attribute[0].name == "value":
            constants[node.output[0]] = numpy_helper.to_array(node.attribute[0].t)
    writers = {node.output[0]: node.op_type for node in graph.node if node.output}
    now_float: set[str] = set()

    def remove_pair(node: onnx.NodeProto, nodes: Builder) -> bool:
        """Replace a (de)quantising `node`, adding to `nodes`; return whether it was replaced."""
        is_removable = node.op_type in _PAIR and all(
            input_name in constants for input_name in node.input[1:] if input_name
        )
        if not is_removable and any(marker in node.op_type for marker in ("Linear", "Integer")):
            raise UnsupportedModel(
                f"{name}: cannot be compressed, as it has {node.op_type}; give the float model "
                "that it was made from, or one in the QDQ format"
            )
        if not is_removable:
            return False
        source = node.input[0]
        scale = constants[node.input[1]]
        zero = constants[node.input[2]] if any(node.input[2:]) else np.zeros((), np.uint8)
        if node.op_type == "DequantizeLinear" and source in constants:
            real = _dequantise(constants[source], scale, zero, node)
            graph.initializer.append(numpy_helper.from_array(real, node.output[0]))
            return True
        # Quantisers leave a ReLU out where the result's range does its work.
        implies_relu = (
            writers.get(source) in _RELU_FUSING_OPERATORS
            and (zero == np.iinfo(zero.dtype).min).all()
        )
        nodes.append(
            helper.make_node("Relu" if implies_relu else "Identity", [source], node.output)
        )
        now_float.update((source, node.output[0]))
        return True

    rewrite_nodes(graph, remove_pair)
    for boundary_tensor in (*graph.input, *graph.output):
        if boundary_tensor.name in now_float:
            boundary_tensor.type.tensor_type.elem_type = onnx.TensorProto.FLOAT
    # The recorded types are out of date, and the integer constants are no longer read.
    del graph.value_info[:]
    read = {input_name for node in graph.node for input_name in node.input}
    read |= {graph_input.name for graph_input in graph.input}
    for index in reversed(range(len(graph.initializer))):
        if graph.initializer[index].name not in read:
            del graph.initializer[index]
    return bytes(model.SerializeToString())


def _dequantise(integers: Array, scale: Array, zero: Array, node: onnx.NodeProto) -> Array:
    broadcast_shape = [1] * integers.ndim
    if scale.size > 1:
        broadcast_shape[
            next((attribute.i for attribute in node.attribute if attribute.name == "axis"), 1)
        ] = -1
    centred = integers.astype(np.float64) - zero.astype(np.float64).reshape(broadcast_shape)
    return np.asarray(centred * scale.reshape(broadcast_shape), np.float32)
