"""Counts the multiply-accumulates of ONNX operators.

As in `tflite.macs`, multiplications without accumulation count 0, and padding is not subtracted. An
operator whose weights have an unknown shape counts 0.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import prod
from typing import Any

Shape = tuple[int, ...]


@dataclass(frozen=True)
class NodeShapes:
    """The shapes of one node's inputs and outputs in order, and its attributes."""

    inputs: tuple[Shape, ...]
    outputs: tuple[Shape, ...]
    attributes: Mapping[str, Any]


def count_macs(node: Any, shapes: Mapping[str, Shape]) -> int:
    """Return the multiply-accumulates of one run of the ``NodeProto`` `node`.

    Bodies of If, Loop and Scan are not counted; nor are operators outside the default domain.
    """
    formula = _FORMULAS.get(node.op_type)
    if formula is None or node.domain not in ("", "ai.onnx"):
        return 0
    from onnx import helper

    node_shapes = NodeShapes(
        inputs=tuple(shapes.get(name, ()) for name in node.input),
        outputs=tuple(shapes.get(name, ()) for name in node.output if name),
        attributes={
            attribute.name: helper.get_attribute_value(attribute) for attribute in node.attribute
        },
    )
    try:
        return formula(node_shapes)
    except (IndexError, ValueError, KeyError):  # an unknown shape
        return 0


def _conv(weight: int) -> Callable[[NodeShapes], int]:
    """Count a convolution's MACs: output elements × input channels per group × kernel size."""
    return lambda node: prod(node.outputs[0]) * _weights_per_filter(node.inputs[weight])


def _conv_transpose(node: NodeShapes) -> int:
    """Count ConvTranspose's MACs: input elements × output channels per group × kernel size."""
    return prod(node.inputs[0]) * _weights_per_filter(node.inputs[1])


def _weights_per_filter(weight: Shape) -> int:
    if len(weight) < 3:
        raise ValueError("cannot count MACs: a convolution's weights need at least 3 dimensions")
    return prod(weight[1:])


def _matmul(node: NodeShapes) -> int:
    """Count a MatMul's MACs: output elements × the left operand's last dimension."""
    return prod(node.outputs[0]) * node.inputs[0][-1]


def _gemm(node: NodeShapes) -> int:
    """Count a Gemm's MACs: output elements × the contracted dimension of its operand A."""
    return prod(node.outputs[0]) * node.inputs[0][0 if node.attributes.get("transA") else 1]


def _recurrent(node: NodeShapes) -> int:
    """Count an RNN, GRU or LSTM's MACs: time steps × batch × elements of weights W and R."""
    steps_and_batch = prod(node.inputs[0][:2])
    if len(node.inputs[1]) != 3 or len(node.inputs[2]) != 3:
        raise ValueError("cannot count MACs: the shape of a recurrent layer's weights is unknown")
    return steps_and_batch * (prod(node.inputs[1]) + prod(node.inputs[2]))


def _einsum(node: NodeShapes) -> int:
    """Count an Einsum's MACs: the product of all index sizes, for two or more operands."""
    equation = node.attributes["equation"].decode().replace(" ", "")
    terms = equation.split("->")[0].split(",")
    if len(terms) < 2 or "." in equation:
        raise ValueError("cannot count the MACs of an Einsum with one operand or an ellipsis")
    extents: dict[str, int] = {}
    for term, shape in zip(terms, node.inputs, strict=True):
        for index, size in zip(term, shape, strict=True):
            extents[index] = max(size, extents.get(index, 0))  # a size of 1 is broadcast
    return prod(extents.values())


_FORMULAS: dict[str, Callable[[NodeShapes], int]] = {
    "Conv": _conv(1),
    "ConvInteger": _conv(1),
    "QLinearConv": _conv(3),
    "ConvTranspose": _conv_transpose,
    "DeformConv": _conv(1),
    "MatMul": _matmul,
    "MatMulInteger": _matmul,
    "QLinearMatMul": _matmul,
    "Gemm": _gemm,
    "RNN": _recurrent,
    "GRU": _recurrent,
    "LSTM": _recurrent,
    "Einsum": _einsum,
}
