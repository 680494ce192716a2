"""Decompositions of ONNX's layer, instance, group, batch and Lp normalisations."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    add_scalar_like,
    is_constant,
    per_channel_view,
    reduce,
    reshape,
    set_output,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def _add_mean_and_variance(rewriter: Rewriter, x: str, axes: Sequence[int]) -> tuple[str, str, str]:
    """Add ONNX nodes for the mean of `x` over `axes`, for x − mean, and for the variance.

    For values with a large offset, such as a pressure of 101,325 ± 8, float32 loses the variance in
    E[x²] − E[x]² and loses precision in a long sum. So only differences are summed: for the mean,
    the differences from the first element. Integer sums are exact, and do without that.
    """
    if rewriter.for_tflite:
        mean = reduce(rewriter, "ReduceMean", x, axes)
    else:
        axes = [axis % len(rewriter.shape(x)) for axis in axes]
        slice_bounds = (add_ints(rewriter, *[end] * len(axes)) for end in (0, 1))
        first = rewriter.add_op("Slice", x, *slice_bounds, add_ints(rewriter, *axes))
        offset = reduce(rewriter, "ReduceMean", rewriter.add_op("Sub", x, first), axes)
        mean = rewriter.add_op("Add", first, offset)
    centred = rewriter.add_op("Sub", x, mean)
    return (
        mean,
        centred,
        reduce(rewriter, "ReduceMean", rewriter.add_op("Mul", centred, centred), axes),
    )


def _standardise(
    node: Node, rewriter: Rewriter, x: str, axes: Sequence[int], epsilon: float = 1e-5
) -> tuple[str, str, str]:
    """Add nodes that normalise `x` over `axes`; return the result, the mean and 1 / deviation.

    `epsilon` is added to the variance, unless `node` has its own.
    """
    op = rewriter.add_op
    mean, centred, variance = _add_mean_and_variance(rewriter, x, axes)
    epsilon_constant = add_scalar_like(rewriter, x, attributes(node).get("epsilon", epsilon))
    deviation = op("Sqrt", op("Add", variance, epsilon_constant))
    factor = op("Div", add_scalar_like(rewriter, x, 1), deviation)
    # The quantiser makes one RSQRT and one MUL of a division by a square root.
    result = op("Div", centred, deviation) if rewriter.for_tflite else op("Mul", centred, factor)
    return result, mean, factor


def layer_normalization(node: Node, rewriter: Rewriter) -> None:
    """Rewrite LayerNormalization as means and arithmetic, with its optional statistics outputs."""
    x = node.input[0]
    rank = len(rewriter.shape(node.input[0]))
    axes = range(attributes(node).get("axis", -1) % rank, rank)
    result, *statistics = _standardise(node, rewriter, x, axes)
    result = rewriter.add_op("Mul", result, node.input[1])
    if bias := input_at(node, 2):
        result = rewriter.add_op("Add", result, bias)
    set_output(node, rewriter, result)
    for name, output in zip(statistics, node.output[1:], strict=False):
        if output:
            rewriter.cast(name, np.float32, [output])


def group_normalization(node: Node, rewriter: Rewriter) -> None:
    """Rewrite GroupNormalization or InstanceNormalization as reshapes, means and arithmetic."""
    x = node.input[0]
    shape = rewriter.shape(node.input[0])
    (batch, channels, *rest) = shape
    groups = attributes(node).get("num_groups", shape[1])
    affine = list(zip(("Mul", "Add"), node.input[1:], strict=True))
    if rewriter.for_tflite:
        # Accelerators take means over one axis, and one factor for each channel.
        rows = reshape(rewriter, x, [batch, groups, prod(shape[1:]) // groups])
        result = reshape(rewriter, _standardise(node, rewriter, rows, [2])[0], shape)
        for operation, name in affine:
            parameter_indices = np.arange(channels) * rewriter.shape(name)[0] // channels
            parameter = rewriter.add_op("Gather", name, rewriter.const(parameter_indices))
            result = rewriter.add_op(operation, result, per_channel_view(rewriter, parameter, x))
    else:  # this form needs no transposition, whichever way the channels are stored
        blocks = reshape(rewriter, x, [batch, groups, channels // groups, prod(rest)])
        result = _standardise(node, rewriter, blocks, [2, 3])[0]
        for operation, name in affine:  # before opset 21, there is one value for each group
            parameter = reshape(rewriter, name, [groups, rewriter.shape(name)[0] // groups, 1])
            result = rewriter.add_op(operation, result, parameter)
    set_output(node, rewriter, reshape(rewriter, result, shape))


def mean_variance_normalization(node: Node, rewriter: Rewriter) -> None:
    """Rewrite MeanVarianceNormalization as (x − mean) / (standard deviation + 1e-9)."""
    x = node.input[0]
    axes = attributes(node).get("axes", (0, 2, 3))
    if rewriter.for_tflite:  # there is an integer kernel only for a division by the root itself
        # Under the root, 1e-18 stands for the 1e-9 that ONNX adds to the deviation.
        set_output(node, rewriter, _standardise(node, rewriter, x, axes, 1e-18)[0])
        return
    _, centred, variance = _add_mean_and_variance(rewriter, x, axes)
    deviation = rewriter.add_op(
        "Add", rewriter.add_op("Sqrt", variance), add_scalar_like(rewriter, x, 1e-9)
    )
    rewriter.add_op("Div", centred, deviation, outputs=node.output)


def batch_normalization(node: Node, rewriter: Rewriter) -> None:
    """Rewrite BatchNormalization as arithmetic if it is training, or has computed parameters."""
    if attributes(node).get("training_mode"):
        _batch_normalization_in_training(node, rewriter)
        return
    if all(is_constant(rewriter, name) for name in node.input[1:]):
        return
    x = node.input[0]
    op = rewriter.add_op
    gain, bias, mean, variance = (per_channel_view(rewriter, name, x) for name in node.input[1:])
    epsilon = add_float(rewriter, attributes(node).get("epsilon", 1e-5))
    factor = op("Div", gain, op("Sqrt", op("Add", variance, epsilon)))
    set_output(
        node, rewriter, op("Add", op("Mul", x, factor), op("Sub", bias, op("Mul", mean, factor)))
    )


def _batch_normalization_in_training(node: Node, rewriter: Rewriter) -> None:
    """Replace batch normalisation in training mode (ONNX BatchNormalization-14).

    Its statistics are those of this batch, over all axes except the channels'. The further outputs
    are the running mean and variance, updated with the node's momentum.
    """
    attrs = attributes(node)
    x, scale, bias, old_mean, old_var = node.input
    shape = rewriter.shape(x)
    axes = [0, *range(2, len(shape))]
    channels = [shape[1]] + [1] * (len(shape) - 2)
    mean, centred, var = _add_mean_and_variance(rewriter, x, axes)
    epsilon = add_float(rewriter, attrs.get("epsilon", 1e-5))
    deviation = rewriter.add_op("Sqrt", rewriter.add_op("Add", var, epsilon))
    gain = reshape(rewriter, scale, channels)
    offset = reshape(rewriter, bias, channels)
    scaled = rewriter.add_op("Mul", rewriter.add_op("Div", centred, deviation), gain)
    rewriter.add_op("Add", scaled, offset, outputs=node.output[:1])
    momentum = attrs.get("momentum", 0.9)
    for output, old, new in zip(node.output[1:3], (old_mean, old_var), (mean, var), strict=False):
        flat = reshape(rewriter, new, rewriter.shape(old))
        decayed_statistic = rewriter.add_op("Mul", old, add_float(rewriter, momentum))
        added = rewriter.add_op("Mul", flat, add_float(rewriter, 1 - momentum))
        rewriter.add_op("Add", decayed_statistic, added, outputs=[output])


def lp_normalization(node: Node, rewriter: Rewriter) -> None:
    """Replace LpNormalization by x / norm(x, p) along an axis, and by 0 where the norm is 0."""
    attrs = attributes(node)
    norm_op = "ReduceL1" if attrs.get("p", 2) == 1 else "ReduceL2"
    norm = reduce(rewriter, norm_op, node.input[0], [attrs.get("axis", -1)])
    is_zero = rewriter.add_op("Equal", norm, add_float(rewriter, 0.0))
    divisor = rewriter.add_op("Where", is_zero, add_float(rewriter, 1.0), norm)
    rewriter.add_op("Div", node.input[0], divisor, outputs=node.output)
