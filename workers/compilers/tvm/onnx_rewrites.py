"""The rewrites of ONNX nodes for TVM: shared decompositions, and workarounds for its importer.

A rewrite replaces its node by the nodes that it adds to the `rewriter`. If it adds none, the node
stays as it is. A node from `keep_node` is final, while one from `add_op` may be rewritten again.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions import windows
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_ints,
    reshape,
)
from tinymlaas.models.graph.from_onnx.decompositions.onnx_definitions import expand_by_definition
from tinymlaas.models.graph.from_onnx.decompositions.table import DECOMPOSITIONS, QLINEAR, TREES
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_evaluation import RANDOM
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# Operators that only select elements, each with the positions of the inputs that it selects from.
_PICKED_FROM = {"Gather": (0,), "Where": (1, 2)}
_MAX_DEPTH = 3  # an index is traced back through at most this many such operators


def as_reshape(node: Node, rewriter: Rewriter) -> None:
    """Replace Flatten, Reshape, Squeeze and Unsqueeze by a Reshape to their known result.

    TVM's importer does not support all their forms (axes as a scalar, allowzero).
    """
    shape = rewriter.infer_shape(node)
    if 0 not in shape:
        rewriter.keep_node(
            rewriter.make_node(
                "Reshape", node.input[0], add_ints(rewriter, *shape), outputs=node.output
            )
        )


def slice_(node: Node, rewriter: Rewriter) -> None:
    """Clamp an ONNX Slice's too negative start, for which TVM would select no element."""
    starts = rewriter.constant(node.input[1])
    if starts is None:
        return
    axes = rewriter.constant(node.input[3]) if input_at(node, 3) else np.arange(starts.size)
    if axes is None:
        return
    lowest_starts = -np.array(rewriter.shape(node.input[0]), starts.dtype)[axes]
    if (starts < lowest_starts).any():
        inputs = (node.input[0], rewriter.const(np.maximum(starts, lowest_starts)), *node.input[2:])
        rewriter.keep_node(rewriter.make_node("Slice", *inputs, outputs=node.output))


def split(node: Node, rewriter: Rewriter) -> None:
    """Remove the parts without elements from a Split, since TVM's importer refuses them."""
    x = node.input[0]
    axis = attributes(node).get("axis", 0)
    shapes = {name: rewriter.infer_shape(node, name) for name in node.output}
    part_lengths = {name: shape[axis] for name, shape in shapes.items() if 0 not in shape}
    if len(part_lengths) == len(shapes):
        return
    for name in sorted(shapes.keys() - part_lengths.keys()):
        rewriter.const(np.zeros(shapes[name], rewriter.dtype(x)), name)
    if len(part_lengths) == 1:
        rewriter.add_op("Identity", x, outputs=part_lengths)
    else:
        rewriter.add_op(
            "Split", x, add_ints(rewriter, *part_lengths.values()), outputs=part_lengths, axis=axis
        )


def sign(node: Node, rewriter: Rewriter) -> None:
    """Let Sign pass NaN on, for which TVM's gives 0."""
    (x,) = node.input
    if rewriter.dtype(x).kind == "f":
        rewriter.keep_node(plain := rewriter.make_node("Sign", x))
        rewriter.add_op(
            "Where", rewriter.add_op("IsNaN", x), x, plain.output[0], outputs=node.output
        )


def thresholded_relu(node: Node, rewriter: Rewriter) -> None:
    """Replace ThresholdedRelu by Where, since TVM's version gives NaN for NaN and −∞."""
    (x,) = node.input
    alpha = attributes(node).get("alpha", 1.0)
    threshold, zero = (rewriter.const(np.array(number, rewriter.dtype(x))) for number in (alpha, 0))
    rewriter.add_op("Where", rewriter.add_op("Greater", x, threshold), x, zero, outputs=node.output)


def pow_(node: Node, rewriter: Rewriter) -> None:
    """Compute Pow of mixed or integer types in floats, and cast back to the type of the base."""
    base, exponent = (rewriter.dtype(name) for name in node.input)
    if base == exponent == np.float32:
        return
    float_type = np.float32 if base == np.float32 else np.float64  # float32 does not hold int32
    power = rewriter.make_node("Pow", *(rewriter.cast(name, float_type) for name in node.input))
    rewriter.keep_node(power)
    rewriter.cast(power.output[0], base, node.output)


def clamp_axis_indices(node: Node, rewriter: Rewriter) -> None:
    """Clamp the indices of Gather, GatherElements and ScatterElements to their axis."""
    size = rewriter.shape(node.input[0])[attributes(node).get("axis", 0)]
    clamp_indices(node, rewriter, 1, -size, size - 1)


def clamp_nd_indices(node: Node, rewriter: Rewriter) -> None:
    """Clamp each coordinate of the indices of GatherND and ScatterND to its axis."""
    axes = rewriter.shape(node.input[0])[attributes(node).get("batch_dims", 0) :]
    sizes = np.array(axes[: rewriter.shape(node.input[1])[-1]])
    clamp_indices(node, rewriter, 1, -sizes, sizes - 1)


def clamp_indices(
    node: Node, rewriter: Rewriter, position: int, low: ArrayLike, high: ArrayLike
) -> None:
    """Clamp the indices in a node's input `position` to `low`..`high`, as TVM checks no bounds.

    Raises:
        UnsupportedModel: they are constants outside these limits.
    """
    name = node.input[position]
    if _is_known_in_range(rewriter, name, low, high, _MAX_DEPTH):
        return
    if rewriter.constant(name) is not None:
        raise UnsupportedModel(
            f"{node.op_type}: a constant index lies outside its tensor. "
            "Check the model's indices, and export it again"
        )
    for operation, bound in (("Max", low), ("Min", high)):
        name = rewriter.add_op(
            operation, name, rewriter.const(np.array(bound, rewriter.dtype(name)))
        )
    inputs = [*node.input[:position], name, *node.input[position + 1 :]]
    rewriter.keep_node(
        rewriter.make_node(node.op_type, *inputs, outputs=node.output, **attributes(node))
    )


def _is_known_in_range(
    rewriter: Rewriter, name: str, low: ArrayLike, high: ArrayLike, depth: int
) -> bool:
    """Return whether an index tensor only ever selects among constants in `low`..`high`."""
    if (indices := rewriter.constant(name)) is not None:
        return bool(((indices >= low) & (indices <= high)).all())
    producer = next((node for node in reversed(rewriter.nodes) if name in node.output), None)
    if not depth or np.ndim(low) or producer is None or producer.op_type not in _PICKED_FROM:
        return False
    sources = (producer.input[position] for position in _PICKED_FROM[producer.op_type])
    return all(_is_known_in_range(rewriter, source, low, high, depth - 1) for source in sources)


def roi_align(node: Node, rewriter: Rewriter) -> None:
    """Clamp a RoiAlign's batch indices; refuse its mode "max", which TVM computes wrongly."""
    if attributes(node).get("mode", "avg") == "max":
        raise UnsupportedModel("RoiAlign: mode max is computed wrongly by TVM's importer")
    clamp_indices(node, rewriter, 2, 0, rewriter.shape(node.input[0])[0] - 1)


def conv_integer(node: Node, rewriter: Rewriter) -> None:
    """Replace ConvInteger(x, w, xz, wz) by an int32 convolution of values minus zero points."""
    operands = []
    for index in (0, 1):
        value = rewriter.cast(node.input[index], np.int32)
        if zero := input_at(node, 2 + index):
            if rewriter.shape(zero):  # one for each output channel, which is the first axis
                zero = reshape(rewriter, zero, [-1] + [1] * (len(rewriter.shape(value)) - 1))
            value = rewriter.add_op("Sub", value, rewriter.cast(zero, np.int32))
        operands.append(value)
    # ONNX has no Conv for integers, but TVM's importer supports it.
    rewriter.keep_node(
        rewriter.make_node("Conv", *operands, outputs=node.output, **attributes(node)), like=node
    )


def _reject_random(node: Node, rewriter: Rewriter) -> None:
    raise UnsupportedModel(
        f"{node.op_type}: random output cannot be verified or reproduced. "
        "Export the model without it"
    )


def _batch_normalization(node: Node, rewriter: Rewriter) -> None:
    """Decompose a BatchNormalization in training mode, and leave any other to TVM."""
    if attributes(node).get("training_mode"):
        DECOMPOSITIONS[node.op_type](node, rewriter)


def _decompose_or_reject(node: Node, rewriter: Rewriter) -> None:
    if not rewriter.try_rewrite(DECOMPOSITIONS[node.op_type], node):
        raise UnsupportedModel(f"{node.op_type}: its offsets, indices or sizes must be constant")


# TVM's importer lacks these, or gets some of their forms wrong, or loses precision in them.
_DECOMPOSED_OPERATORS = (
    *("Attention", "ai.onnx.ml.Binarizer", "CenterCropPad", "Compress", "CumSum", "DFT"),
    *("DequantizeLinear", "Dropout", "DynamicQuantizeLinear", "GRU", "GroupNormalization", "If"),
    *("InstanceNormalization", "IsInf", "LSTM", "LayerNormalization", "Loop", "LpNormalization"),
    *("MeanVarianceNormalization", "OneHot", "QuantizeLinear", "RMSNormalization", "RNN"),
    *("Resize", "RotaryEmbedding", "STFT", "Scan", "Swish", *QLINEAR, *TREES),
)
REWRITES: dict[str, Rewrite] = {
    **{name: DECOMPOSITIONS[name] for name in _DECOMPOSED_OPERATORS},
    **dict.fromkeys(("AveragePool", "LpPool", "MaxPool"), windows.explicit_pool_pads),
    **dict.fromkeys(("Flatten", "Reshape", "Squeeze", "Unsqueeze"), as_reshape),
    **dict.fromkeys(("Gather", "GatherElements", "ScatterElements"), clamp_axis_indices),
    **dict.fromkeys(("GatherND", "ScatterND"), clamp_nd_indices),
    **dict.fromkeys(("Col2Im", "DeformConv", "MaxUnpool"), _decompose_or_reject),
    **dict.fromkeys(RANDOM, _reject_random),
    "BatchNormalization": _batch_normalization,
    "Celu": expand_by_definition,
    "ConvInteger": conv_integer,
    "ConvTranspose": windows.explicit_transposed_pads,
    "Pow": pow_,
    "RoiAlign": roi_align,
    "Sign": sign,
    "Slice": slice_,
    "Split": split,
    "ThresholdedRelu": thresholded_relu,
}
