"""Checks that no convolution or pooling window of an ONNX model is larger than its input."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from tinymlaas.contract.errors import InvalidModel

# For each convolution, the position of its weights among its inputs.
_WEIGHTS = {"Conv": 1, "ConvInteger": 1, "QLinearConv": 3}
POOLS = ("AveragePool", "MaxPool", "LpPool")
SAME = (b"SAME_UPPER", b"SAME_LOWER")


def check_kernels(graph: Any, shapes: Mapping[str, Sequence[int]], inputs: Sequence[str]) -> None:
    """Reject an ONNX graph in which a convolution or pooling window exceeds its input.

    `inputs` are named in the error.

    Raises:
        InvalidModel: an input is too small; names the kernel.
    """
    for node in graph.node:
        kernel = kernel_size_of(node, shapes)
        input_shape = shapes.get(node.input[0]) if node.input else None
        if kernel is None or input_shape is None:
            continue
        attributes = {attribute.name: attribute for attribute in node.attribute}
        if "auto_pad" in attributes and attributes["auto_pad"].s in SAME:
            continue
        rank = len(kernel)
        pads = list(attributes["pads"].ints) if "pads" in attributes else [0] * 2 * rank
        dilations = list(attributes["dilations"].ints) if "dilations" in attributes else [1] * rank
        if not len(input_shape) - 2 == rank == len(dilations) == len(pads) / 2:
            continue  # onnx's own inference reports the error
        for axis, size in enumerate(kernel):
            length = input_shape[axis + 2] + pads[axis] + pads[axis + rank]
            span = (size - 1) * dilations[axis] + 1
            if length < span:
                raise InvalidModel(_input_too_short_message(node, inputs, span, length, shapes))


def kernel_size_of(node: Any, shapes: Mapping[str, Sequence[int]]) -> list[int] | None:
    """Return the size of the window of a convolution or a pool; None for other nodes."""
    if node.domain not in ("", "ai.onnx"):
        return None
    if node.op_type in POOLS:
        return next(
            (
                list(attribute.ints)
                for attribute in node.attribute
                if attribute.name == "kernel_shape"
            ),
            None,
        )
    position = _WEIGHTS.get(node.op_type)
    weights = (
        None
        if position is None or len(node.input) <= position
        else shapes.get(node.input[position])
    )
    return None if weights is None else list(weights[2:])


def _input_too_short_message(
    node: Any, inputs: Sequence[str], reach: int, length: int, shapes: Mapping[str, Sequence[int]]
) -> str:
    input_labels = ", ".join(
        f"{name!r} ({'×'.join(map(str, shapes.get(name, ())))})" for name in inputs
    )
    node_label = f"{node.op_type} {node.name!r}" if node.name else str(node.op_type)
    return (
        f"the input {input_labels} is too short for the kernel of {reach} of {node_label}, "
        f"which gets only {length}: choose a longer one with --shape"
    )
