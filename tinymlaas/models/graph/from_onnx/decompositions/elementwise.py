"""Decompositions of operators that work element by element."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_scalar_like,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def dropout(node: Node, rewriter: Rewriter) -> None:
    """Replace Dropout by the identity, and its mask by ones (ONNX Dropout-13).

    Raises UnsupportedModel if it may be in training mode, where it drops values at random.
    """
    if input_at(node, 2):
        training = rewriter.constant(node.input[2])
        ratio = 0.5 if not node.input[1] else rewriter.constant(node.input[1])
        if training is None or (bool(training) and ratio != 0):
            raise UnsupportedModel(
                "Dropout: in training mode its output is random. Export the model for inference"
            )
    x = node.input[0]
    rewriter.add_op("Identity", x, outputs=node.output[:1])
    if len(node.output) > 1 and node.output[1]:
        rewriter.const(np.ones(rewriter.shape(x), dtype=np.bool_), node.output[1])


def binarizer(node: Node, rewriter: Rewriter) -> None:
    """Replace ai.onnx.ml.Binarizer by a comparison: 1 above the threshold, else 0."""
    dtype = rewriter.dtype(node.input[0])
    threshold = np.array(attributes(node).get("threshold", 0.0), dtype=dtype)
    above = rewriter.add_op("Greater", node.input[0], rewriter.const(threshold))
    rewriter.cast(above, dtype, node.output)


def mean(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Mean as Sum and Div."""
    set_output(
        node,
        rewriter,
        rewriter.add_op(
            "Div", rewriter.add_op("Sum", *node.input), add_float(rewriter, len(node.input))
        ),
    )


def negate_integers(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Neg of int32 or int64 as Sub, and Abs as the maximum of both signs."""
    x = node.input[0]
    if x in rewriter.types and rewriter.dtype(x) in (np.int32, np.int64):
        negated = rewriter.add_op("Sub", add_scalar_like(rewriter, x, 0), x)
        set_output(
            node, rewriter, rewriter.add_op("Max", x, negated) if node.op_type == "Abs" else negated
        )


def compare_or_equal(node: Node, rewriter: Rewriter) -> None:
    """Keep GreaterOrEqual or LessOrEqual, giving it the output type that ONNX fails to infer."""
    rewriter.keep_node(node, like=rewriter.make_node("Greater", *node.input, outputs=node.output))


def isinf(node: Node, rewriter: Rewriter) -> None:
    """Rewrite IsInf as a comparison with the infinity of the signs that it detects."""
    x = node.input[0]
    attrs = attributes(node)
    negative = attrs.get("detect_negative", 1)
    positive = attrs.get("detect_positive", 1)
    if not negative and not positive:
        rewriter.const(np.zeros(rewriter.shape(x), dtype=np.bool_), node.output[0])
        return
    infinity = add_scalar_like(rewriter, x, np.inf if positive else -np.inf)
    compared = rewriter.add_op("Abs", x) if negative and positive else x
    rewriter.add_op("Equal", compared, infinity, outputs=node.output)


def sign(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Sign as two comparisons. NaN stays NaN, as in onnxruntime."""
    x = node.input[0]
    op = rewriter.add_op
    zero, plus, minus = (add_scalar_like(rewriter, x, value) for value in (0, 1, -1))
    otherwise = x
    if rewriter.for_tflite:  # selecting x itself would force its coarse int8 scale on the result
        otherwise = op("Mul", x, zero) if rewriter.dtype(x).kind == "f" else zero
    below = op("Where", op("Less", x, zero), minus, otherwise)
    set_output(node, rewriter, op("Where", op("Greater", x, zero), plus, below))


def clip(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Clip as comparisons and Where, so its bounds may be computed. NaN bounds nothing."""
    x = node.input[0]
    for position, beyond in ((1, "Less"), (2, "Greater")):
        if bound := input_at(node, position):
            bound = reshape(rewriter, bound, [])
            x = rewriter.add_op("Where", rewriter.add_op(beyond, x, bound), bound, x)
    set_output(node, rewriter, x)


def optional_element(node: Node, rewriter: Rewriter) -> None:
    """Rewrite OptionalGetElement of a tensor, which is that tensor."""
    if rewriter.types[node.input[0]].HasField("tensor_type"):
        set_output(node, rewriter, node.input[0])
