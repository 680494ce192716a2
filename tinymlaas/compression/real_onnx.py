"""Converts a quantised ONNX model back to float by removing QuantizeLinear and DequantizeLinear."""

from __future__ import annotations

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes

_PAIR = ("QuantizeLinear", "DequantizeLinear")
_FUSING = ("Add", "BatchNormalization", "Conv", "Gemm", "MatMul")


def dequantise_onnx_model(data: bytes, name: str) -> bytes:
    """Return the float equivalent of the validated, QDQ-quantised ONNX model in `data`.

    Raises:
        UnsupportedModel: it computes on integers in other ways.
    """
    model = onnx.load_from_string(data)
    graph = model.graph
    known = {each.name: numpy_helper.to_array(each) for each in graph.initializer}
    for node in graph.node:
        if node.op_type == "Constant" and node.attribute[0].name == "value":
            known[node.output[0]] = numpy_helper.to_array(node.attribute[0].t)
    writers = {node.output[0]: node.op_type for node in graph.node if node.output}
    now_float: set[str] = set()

    def remove_pair(node: onnx.NodeProto, nodes: Builder) -> bool:
        paired = node.op_type in _PAIR and all(each in known for each in node.input[1:] if each)
        if not paired and any(each in node.op_type for each in ("Linear", "Integer")):
            raise UnsupportedModel(
                f"{name}: cannot be compressed, as it has {node.op_type}; give the float model "
                "that it was made from, or one in the QDQ format"
            )
        if not paired:
            return False
        source = node.input[0]
        scale = known[node.input[1]]
        zero = known[node.input[2]] if any(node.input[2:]) else np.zeros((), np.uint8)
        if node.op_type == "DequantizeLinear" and source in known:
            real = _dequantise(known[source], scale, zero, node)
            graph.initializer.append(numpy_helper.from_array(real, node.output[0]))
            return True
        # Quantisers leave a ReLU out where the result's range does its work.
        cuts = writers.get(source) in _FUSING and (zero == np.iinfo(zero.dtype).min).all()
        nodes.append(helper.make_node("Relu" if cuts else "Identity", [source], node.output))
        now_float.update((source, node.output[0]))
        return True

    rewrite_nodes(graph, remove_pair)
    for each in (*graph.input, *graph.output):
        if each.name in now_float:
            each.type.tensor_type.elem_type = onnx.TensorProto.FLOAT
    del graph.value_info[:]
    read = {each for node in graph.node for each in node.input}
    read |= {each.name for each in graph.input}
    for at in reversed(range(len(graph.initializer))):
        if graph.initializer[at].name not in read:
            del graph.initializer[at]
    return bytes(model.SerializeToString())


def _dequantise(integers: Array, scale: Array, zero: Array, node: onnx.NodeProto) -> Array:
    along = [1] * integers.ndim
    if scale.size > 1:
        along[next((each.i for each in node.attribute if each.name == "axis"), 1)] = -1
    centred = integers.astype(np.float64) - zero.astype(np.float64).reshape(along)
    return np.asarray(centred * scale.reshape(along), np.float32)
