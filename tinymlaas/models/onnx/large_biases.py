"""Rewrites integer layers with huge biases, so that onnxruntime's own sums cannot overflow.

Its quantiser puts the bias of a nearly dead channel just inside int32 (pull requests 22020 and
25278), and its QLinearConv and QGemm then wrap around. The reference computes those in float.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.models.onnx.node_fields import input_at
from tinymlaas.models.onnx.nodes import Builder, Writer
from tinymlaas.models.onnx.runtime_operators import WRITERS

_MAX_BIAS = 2**30
_PER_CHANNEL_OPSET = 13  # of DequantizeLinear


def _write_conv(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    x = nodes.dequantise(node, (0, 1, 2))
    weights = nodes.dequantise(node, (3, 4, 5), axis=0)
    unit = nodes.add("Mul", node.input[1], node.input[4])
    bias = nodes.add("Mul", nodes.add("Cast", node.input[8], to=1), unit)
    nodes.quantise(node, nodes.add("Conv", x, weights, bias, **attributes), (6, 7))
    return True


# For each operator, the position of its bias, and what writes it in float.
_LAYERS: dict[str, tuple[int, Writer]] = {
    "QLinearConv": (8, _write_conv),
    "QGemm": (6, WRITERS["QGemm"]),
}


def avoid_bias_overflow(data: bytes) -> bytes:
    """Return the ONNX model with float layers in place of integer ones that have a huge bias."""
    if not any(name.encode() in data for name in _LAYERS):
        return data
    import onnx

    model = onnx.load_from_string(data)
    large = {
        each.name
        for each in model.graph.initializer
        if each.data_type == each.INT32
        and (abs(onnx.numpy_helper.to_array(each).astype(float)) > _MAX_BIAS).any()
    }
    opset = next((x.version for x in model.opset_import if x.domain in ("", "ai.onnx")), 0)
    if not large or opset < _PER_CHANNEL_OPSET:
        return data
    nodes = Builder(opset, "tinymlaas_large_bias")
    for node in model.graph.node:
        position, write = _LAYERS.get(node.op_type, (0, None))
        if write and input_at(node, position) in large:
            write(node, nodes, {x.name: onnx.helper.get_attribute_value(x) for x in node.attribute})
        else:
            nodes.kept.append(node)
    del model.graph.node[:]
    model.graph.node.extend(nodes.kept)
    return bytes(model.SerializeToString())
