"""Replaces ONNX's sequences of a fixed length by the tensors in them.

PyTorch writes a sequence for ``chunk``, ``unbind`` and Python lists.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from typing import Any

import numpy as np

from tinymlaas.models.onnx.node_fields import attributes, input_at, operator_name
from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes

OPERATORS = frozenset(
    (
        "ConcatFromSequence",
        "SequenceAt",
        "SequenceErase",
        "SequenceInsert",
        "SequenceLength",
        "SplitToSequence",
    )
)
# The most tensors that a sequence may have if it is to be unpacked.
_MAX_LENGTH = 4096


def unpack_sequences(graph: Any, shapes: Mapping[str, tuple[int, ...]], nodes: Builder) -> bool:
    """Replace sequence operators in `graph` by plain tensor ones; return whether it has changed.

    Only those with known shapes and constant positions are replaced. Each sequence becomes a
    SequenceConstruct, which is unused once all its readers are rewritten.
    """
    from onnx import numpy_helper

    constants = {tensor.name: tensor for tensor in graph.initializer}
    # The names of the tensors in each sequence that is known so far.
    members: dict[str, list[str]] = {}

    def unpack(node: Any, nodes: Builder) -> bool:
        name = operator_name(node)
        position_name = input_at(node, 2 if name == "SequenceInsert" else 1)
        is_rewritten = False
        if name in OPERATORS and (not position_name or position_name in constants):
            number = numpy_helper.to_array(constants[position_name]) if position_name else None
            if name == "SplitToSequence" and node.input[0] in shapes:
                is_rewritten = _split(node, shapes[node.input[0]], number, nodes)
            elif node.input[0] in members and (number is None or number.size == 1):
                position = None if number is None else int(number.item())
                is_rewritten = _use(node, list(members[node.input[0]]), position, nodes)
        last = nodes.kept[-1] if is_rewritten else node
        if last.op_type in ("SequenceConstruct", "SequenceEmpty"):
            members[last.output[0]] = list(last.input)
        return is_rewritten

    return rewrite_nodes(graph, unpack, nodes)


def _split(node: Any, shape: tuple[int, ...], split: Any, nodes: Builder) -> bool:
    """Rewrite a SplitToSequence as slices; `split` is its second input's value, or None.

    Returns False, and adds nothing, if the axis is invalid or there are no or too many parts.
    """
    axis = attributes(node).get("axis", 0)
    if not -len(shape) <= axis < len(shape):
        return False
    if split is not None and split.ndim:
        edges = [0, *np.cumsum(split).tolist()]
    else:
        size = 1 if split is None else int(split)
        edges = [*range(0, shape[axis], max(size, 1))[: _MAX_LENGTH + 1], shape[axis]]
    if not 0 < len(edges) - 1 <= _MAX_LENGTH:
        return False
    axes = nodes.constant([axis], np.int64)
    bounds = [nodes.constant([edge], np.int64) for edge in edges]
    parts = [nodes.add("Slice", node.input[0], start, end, axes) for start, end in pairwise(bounds)]
    if split is None and not attributes(node).get("keepdims", 1):
        parts = [nodes.add("Squeeze", part, axes) for part in parts]
    nodes.add("SequenceConstruct", *parts, output=node.output[0])
    return True


def _use(node: Any, tensors: list[str], position: int | None, nodes: Builder) -> bool:
    """Rewrite a node such as SequenceAt on the known `tensors`; return whether that was possible.

    `position` is the node's index into the sequence, or None for its end.
    """
    output = node.output[0]
    index = -1 if position is None else position
    exists = -len(tensors) <= index < len(tensors)
    match node.op_type:
        case "SequenceAt" if exists:
            nodes.add("Identity", tensors[index], output=output)
        case "SequenceLength":
            nodes.add("Identity", nodes.constant(len(tensors), np.int64), output=output)
        case "SequenceInsert" if len(tensors) < _MAX_LENGTH:
            tensors.insert(len(tensors) if position is None else position, node.input[1])
            nodes.add("SequenceConstruct", *tensors, output=output)
        case "SequenceErase" if exists and len(tensors) > 1:
            del tensors[index]
            nodes.add("SequenceConstruct", *tensors, output=output)
        case "ConcatFromSequence" if tensors:
            axis = attributes(node)["axis"]
            if attributes(node).get("new_axis"):
                axes = nodes.constant([axis], np.int64)
                tensors = [nodes.add("Unsqueeze", tensor, axes) for tensor in tensors]
            nodes.add("Concat", *tensors, axis=axis, output=output)
        case _:
            return False
    return True
