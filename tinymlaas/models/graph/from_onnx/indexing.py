"""Readers for gather and scatter operators, which take their indices from another input."""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.graph.from_onnx.data_movement import gather_constant, reshape_value
from tinymlaas.models.graph.from_onnx.values import Refusal, StoredValue, Values, permute
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes


def gather(values: Values, node: Node) -> None:
    """Read Gather. Indices computed at run time need a TAKE; constant ones may become a slice."""
    (name, index_name) = node.input
    result = node.output[0]
    (x, order) = values.stored(name)
    shape = values.shape(name)
    rank = len(values.shape(index_name))
    axis = attributes(node).get("axis", 0) % len(shape)
    # The axes of the indices replace `axis`, and all other axes keep their stored order.
    result_order = tuple(
        new
        for old in order
        for new in (
            range(old, old + rank) if old == axis else [old + rank - 1 if old > axis else old]
        )
    )
    positions = values.rewriter.constant(index_name)
    stored_axis = order.index(axis)
    if positions is None:
        sizes = permute(values.shape(result), result_order)
        selection = values.graph.add_move(
            "TAKE", x, values.raw(index_name), shape=sizes, axis=stored_axis
        )
        values.put(result, selection, result_order)
        return
    if ((positions >= shape[axis]) | (positions < -shape[axis])).any():
        raise Refusal("its indices must name elements of its input")
    selection = gather_constant(values, x, positions.ravel() % shape[axis], stored_axis)
    if positions.size == 1:  # such as the last step of a sequence
        values.held[result] = reshape_value(
            values, StoredValue(selection, order), values.shape(result)
        )
    else:
        values.put(result, selection, result_order)


def gather_nd(values: Values, node: Node) -> None:
    """Read GatherND."""
    x, index_name = node.input
    if values.rewriter.constant(index_name) is not None or attributes(node).get("batch_dims"):
        read_selection(values, node)
        return
    shape = values.shape(node.output[0])
    selection = values.graph.add_move("TAKE_ND", values.get(x), values.raw(index_name), shape=shape)
    values.put(node.output[0], selection)


def read_selection(values: Values, node: Node) -> None:
    """Read any operator that selects elements of its first input, given constant other inputs.

    The node is evaluated on a tensor that holds each element's flat index. The result says which
    input element each output element is, and becomes a gather from the flattened input.
    """
    shape = values.shape(node.input[0])
    constants = [
        values.require_constant(name, "indices") if name else None for name in node.input[1:]
    ]
    flat_indices = np.arange(prod(shape)).reshape(shape)
    source_indices = evaluate(node, [flat_indices, *constants], values.rewriter.opsets)
    if source_indices is None:
        raise Refusal("ONNX's reference does not accept its attributes or inputs")
    flat = values.graph.reshape(values.get(node.input[0]), [flat_indices.size])
    values.put(node.output[0], gather_constant(values, flat, source_indices[0].ravel(), 0))


def scatter(values: Values, node: Node) -> None:
    """Read ScatterND. With constant indices, the data and the updates keep their axis orders."""
    if attributes(node).get("reduction", "none") != "none":
        raise Refusal("a reduction is not supported")
    shape = values.shape(node.input[0])
    dtype = values.dtype(node.input[0])
    positions = values.rewriter.constant(node.input[1])
    if positions is None:
        operands = [values.raw(node.input[position]) for position in (0, 2, 1)]
        values.put(node.output[0], values.graph.add_move("SCATTER_AT", *operands, shape=shape))
        return
    data = values.stored(node.input[0])
    updates = values.stored(node.input[2])
    indexed_sizes = shape[: positions.shape[-1]]
    if (
        not positions.size
        or ((positions >= indexed_sizes) | (positions < np.negative(indexed_sizes))).any()
    ):
        raise Refusal("its indices must name elements of its input")
    # For each element, in ONNX's axis order, its position in the stored tensor.
    flat_indices = (
        np.arange(prod(shape)).reshape(data.tensor.shape).transpose(np.argsort(data.order))
    )
    targets = flat_indices[tuple(np.moveaxis(positions, -1, 0))].transpose(updates.order)
    inputs = [values.convert_type(operand.tensor, dtype) for operand in (data, updates)]
    written = values.graph.add_move("SCATTER", *inputs, shape=data.tensor.shape, targets=targets)
    values.put(node.output[0], written, data.order)
