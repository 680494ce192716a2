"""Rewrites integer layers with huge biases, so that onnxruntime's own sums cannot overflow.

Its quantiser puts the bias of a nearly dead channel just inside int32 (pull requests 22020 and
25278), and its QLinearConv and QGemm then wrap around, as do emx's. Such layers become float ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tinymlaas.models.onnx.node_fields import input_at
from tinymlaas.models.onnx.nodes import Builder, Writer, iter_graphs, rewrite_nodes
from tinymlaas.models.onnx.runtime_operators import WRITERS

_MAX_BIAS = 2**30
_PER_CHANNEL_OPSET = 13  # of DequantizeLinear


class _AnyOpsetBuilder(Builder):
    """Dequantises weights by channel also in the opsets whose DequantizeLinear cannot."""

    def dequantise(self, node: Any, positions: tuple[int, int, int], **attributes: Any) -> str:
        if self.opset >= _PER_CHANNEL_OPSET or not attributes:
            return super().dequantise(node, positions, **attributes)
        # `positions` has the input positions of value, scale and zero point. Type 1 is float32.
        steps, scale, zero = (
            self.add("Cast", node.input[position], to=1) for position in positions
        )
        # The channels are the first or the last axis, and broadcasting needs them last.
        move_channels = "Identity" if attributes["axis"] else "Transpose"
        return self.add(
            move_channels,
            self.add("Mul", self.add("Sub", self.add(move_channels, steps), zero), scale),
        )


def _write_conv(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Write a QLinearConv as a float Conv between dequantising and quantising nodes."""
    # QLinearConv's inputs: x, the weights (each with scale and zero point), the result's scale
    # and zero point, and the bias.
    x = nodes.dequantise(node, (0, 1, 2))
    weights = nodes.dequantise(node, (3, 4, 5), axis=0)
    bias_scale = nodes.add("Mul", node.input[1], node.input[4])
    bias = nodes.add("Mul", nodes.add("Cast", node.input[8], to=1), bias_scale)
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
        name
        for graph in iter_graphs(model.graph)
        for name, tensor in _iter_constants(graph)
        if tensor.data_type == tensor.INT32
        and (abs(onnx.numpy_helper.to_array(tensor).astype(float)) > _MAX_BIAS).any()
    }
    opset = next((x.version for x in model.opset_import if x.domain in ("", "ai.onnx")), 0)
    if not large or not opset:
        return data

    def write_in_float(node: Any, nodes: Builder) -> bool:
        position, write = _LAYERS.get(node.op_type, (0, None))
        if write is None or input_at(node, position) not in large:
            return False
        attributes = {x.name: onnx.helper.get_attribute_value(x) for x in node.attribute}
        return write(node, nodes, attributes)

    for number, graph in enumerate(iter_graphs(model.graph)):
        nodes = _AnyOpsetBuilder(opset, f"tinymlaas_large_bias_{number}")
        rewrite_nodes(graph, write_in_float, nodes)
    return bytes(model.SerializeToString())


def _iter_constants(graph: Any) -> Iterator[tuple[str, Any]]:
    """Yield the name and the tensor of each initializer and each Constant node."""
    yield from ((tensor.name, tensor) for tensor in graph.initializer)
    for node in graph.node:
        if node.op_type == "Constant":
            yield from (
                (node.output[0], attribute.t)
                for attribute in node.attribute
                if attribute.name == "value"
            )
