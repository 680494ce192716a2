"""Rewrites products ``W @ x``, with a constant matrix on the left, as ``(xᵀ @ Wᵀ)ᵀ``.

That form is a dense layer, whose weights ``--int8-weights`` can round. The ONNX or TFLite file is
edited directly.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.int8_weights import should_round
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at, operator_name
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite

if TYPE_CHECKING:
    from tinymlaas.models.onnx.graph_walk import Rewriter


def move_weights_right(data: bytes, format: ModelFormat) -> bytes:
    """Return a static model with dense layers for those products whose `W` would be rounded."""
    return _move_in_onnx(data) if format is ModelFormat.ONNX else _move_in_tflite(data)


def _swap_last_axes(rank: int) -> list[int]:
    return [*range(rank - 2), rank - 1, rank - 2] if rank > 1 else [0]


def _move_in_onnx(data: bytes) -> bytes:
    from tinymlaas.models.onnx.graph import parse_onnx
    from tinymlaas.models.onnx.graph_walk import Rewriter

    with suppress(UnsupportedModel):  # a shape is unknown, so the products stay float
        model = parse_onnx(data)
        rewriter = Rewriter(data, {})
        nodes = Builder(rewriter.opset, "tinymlaas_left_weights")
        if rewrite_nodes(model.graph, partial(_replace_product, rewriter), nodes):
            return bytes(model.SerializeToString(deterministic=True))
    return data


def _replace_product(rewriter: Rewriter, node: Node, nodes: Builder) -> bool:
    rows = _find_left_weights(node, rewriter)
    if rows is not None:
        _write_dense(node, rows, len(rewriter.shape(node.input[1])), nodes)
    return rows is not None


def _find_left_weights(node: Node, rewriter: Rewriter) -> Array | None:
    """Return the constant left matrix of a product, times Gemm's alpha, if it would be rounded."""
    if operator_name(node) not in ("Gemm", "MatMul"):
        return None
    left, right = map(rewriter.constant, node.input[:2])
    if left is None or left.ndim != 2 or right is not None:
        return None
    options = attributes(node)
    rows: Array = (left.T if options.get("transA") else left) * options.get("alpha", 1)
    return rows if should_round(rows) else None


def _write_dense(node: Node, rows: Array, rank: int, nodes: Builder) -> None:
    """Add nodes for ``(xᵀ @ rowsᵀ)ᵀ`` and any bias in place of `node`; x has `rank` axes."""
    options = attributes(node)
    order = _swap_last_axes(rank)
    x = (
        node.input[1]
        if options.get("transB")
        else nodes.add("Transpose", node.input[1], perm=order)
    )
    product = nodes.add("MatMul", x, nodes.constant(rows.T), name=node.name)
    bias = input_at(node, 2)
    result = nodes.add("Transpose", product, perm=order, output="" if bias else node.output[0])
    if bias:
        offsets = nodes.add("Mul", bias, nodes.constant(options.get("beta", 1)))
        nodes.add("Add", result, offsets, output=node.output[0])


def _move_in_tflite(data: bytes) -> bytes:
    """Rewrite each float BATCH_MATMUL with weights on the left; return `data` if there is none."""
    tree = unpack(data)
    old_buffer_count = len(tree.buffers)
    for graph, edited in zip(read_tflite(data).graphs, tree.subgraphs, strict=True):
        layers = list(edited.operators or ())
        for operator, layer in zip(graph.operators, layers, strict=True):
            is_float = all(graph.tensors[n].type == "FLOAT32" for n in operator.inputs[:2])
            is_product = operator.name == "BATCH_MATMUL" and is_float
            if is_product and _append_dense(layer, Appender(tree, edited, before=layer)):
                edited.operators.remove(layer)
    # Each rewrite adds a constant, so the number of buffers shows whether anything has changed.
    return pack(tree) if len(tree.buffers) > old_buffer_count else data


def _append_dense(product: Any, new: Appender) -> bool:
    """Append a dense layer for a BATCH_MATMUL with weights on the left; return whether it has."""
    (left, x) = map(int, product.inputs)
    (result,) = map(int, product.outputs)
    tensors = new.graph.tensors
    options = product.builtinOptions
    content = new.tree.buffers[tensors[left].buffer].data
    if content is None or not len(content) or len(tensors[left].shape) != 2:
        return False
    rows = np.frombuffer(content, "<f4").reshape(tensors[left].shape)
    is_transposed = bool(options and options.adjX)
    if not should_round(rows.T if is_transposed else rows):
        return False
    order = _swap_last_axes(len(tensors[x].shape))
    axes = new.add_constant(order, "int32")

    def add_transposed_tensor(like: int) -> int:
        name = (tensors[result].name or b"").decode(errors="replace")
        return new.add_tensor([tensors[like].shape[axis] for axis in order], name=name)

    if not (options and options.adjY):
        x = new.add_operator("TRANSPOSE", x, axes, result=add_transposed_tensor(x))
    y = new.add_operator(
        "FULLY_CONNECTED",
        x,
        new.add_constant(rows.T) if is_transposed else left,
        -1,  # no bias
        result=add_transposed_tensor(result),
        table="FullyConnectedOptions",
        keepNumDims=True,
    )
    new.add_operator("TRANSPOSE", y, axes, result=result)
    return True
