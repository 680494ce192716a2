"""Rewrites of If, Loop and Scan: chooses branches and unrolls loops at compile time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import stack, unstack
from tinymlaas.models.model_limits import MAX_LOOP_STEPS, long_loop_error
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at
from tinymlaas.models.onnx.nodes import rename_in_node

if TYPE_CHECKING:
    import onnx

# Before this opset, Scan had a batch axis and other inputs.
_SCAN_OPSET = 9


def if_(node: Node, rewriter: Rewriter) -> None:
    """Replace If by the branch that its constant condition chooses."""
    condition = rewriter.constant(node.input[0])
    if condition is None:
        raise UnsupportedModel("If: its condition depends on input values")
    branch = attributes(node)["then_branch" if condition.item() else "else_branch"]
    _add_identities(rewriter, _inline_subgraph(rewriter, branch, []), node.output)


def loop(node: Node, rewriter: Rewriter) -> None:
    """Unroll a Loop whose trip count and condition are constants."""
    body = attributes(node)["body"]
    count = rewriter.constant(node.input[0]) if node.input[0] else None
    initial_condition = input_at(node, 1)
    if node.input[0] and count is None:
        raise UnsupportedModel("Loop: its trip count depends on input values")
    # A Loop's inputs are the trip count, the condition, and the values that it carries.
    states = list(node.input[2:])
    condition = initial_condition or rewriter.const(np.array(True))
    rows: list[list[str]] = []  # the scan outputs of each step
    while (count is None or len(rows) < count.item()) and _constant_condition(rewriter, condition):
        if len(rows) == MAX_LOOP_STEPS:
            raise long_loop_error("Loop: it takes too many steps")
        counter = rewriter.const(np.array(len(rows), dtype=np.int64))
        condition, *results = _inline_subgraph(rewriter, body, [counter, condition, *states])
        states = results[: len(states)]
        rows.append(results[len(states) :])
    if not rows and len(node.output) > len(states):
        raise UnsupportedModel("Loop: it has no iterations, so its scan outputs are empty")
    stacked = [stack(rewriter, column, 0) for column in zip(*rows, strict=True)]
    _add_identities(rewriter, [*states, *stacked], node.output)


def scan(node: Node, rewriter: Rewriter) -> None:
    """Unroll a Scan over axes of known length (ONNX Scan-9)."""
    if rewriter.opset < _SCAN_OPSET:
        raise UnsupportedModel(
            "Scan: only its form since opset 9 is supported. Export the model with a newer opset"
        )
    attrs = attributes(node)
    scans = attrs["num_scan_inputs"]
    states = list(node.input[: len(node.input) - scans])
    columns = [
        unstack(rewriter, name, axis)[:: -1 if reverse else 1]
        for name, axis, reverse in zip(
            node.input[len(states) :],
            attrs.get("scan_input_axes") or [0] * scans,
            attrs.get("scan_input_directions") or [0] * scans,
            strict=True,
        )
    ]
    rows = []
    for row in zip(*columns, strict=True):
        results = _inline_subgraph(rewriter, attrs["body"], [*states, *row])
        states = results[: len(states)]
        rows.append(results[len(states) :])
    collected = list(zip(*rows, strict=True))
    axes = attrs.get("scan_output_axes") or [0] * len(collected)
    reverses = attrs.get("scan_output_directions") or [0] * len(collected)
    stacked = [
        stack(rewriter, column[::-1] if reverse else column, axis)
        for column, axis, reverse in zip(collected, axes, reverses, strict=True)
    ]
    _add_identities(rewriter, [*states, *stacked], node.output)


def _constant_condition(rewriter: Rewriter, condition: str) -> bool:
    value = rewriter.constant(condition)
    if value is None:
        raise UnsupportedModel("Loop: its condition depends on input values")
    return bool(value.item())


def _inline_subgraph(
    rewriter: Rewriter, body: onnx.GraphProto, arguments: Sequence[str]
) -> list[str]:
    """Add the nodes of a subgraph applied to `arguments`; return the names of its outputs."""
    import onnx

    names: dict[str, str] = {
        value.name: argument for value, argument in zip(body.input, arguments, strict=True)
    }
    for tensor in body.initializer:
        names[tensor.name] = rewriter.const(onnx.numpy_helper.to_array(tensor))
    for node in body.node:
        copy = onnx.NodeProto()
        copy.CopyFrom(node)
        names.update({name: rewriter.fresh_name() for name in node.output if name})
        rename_in_node(copy, names)
        rewriter.add(copy)
    return [names.get(value.name, value.name) for value in body.output]


def _add_identities(rewriter: Rewriter, values: Sequence[str], names: Sequence[str]) -> None:
    for value, name in zip(values, names, strict=False):
        if name:
            rewriter.add_op("Identity", value, outputs=[name])
