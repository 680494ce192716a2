"""Rewrite of Resize: resamples each axis by gathering neighbours with constant weights.

A *tap* is one input element that contributes to an output element.
"""

from __future__ import annotations

from dataclasses import fields

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import resampling
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import add_ints
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_MAX_TAPS = 4
"""With more neighbours than this, a product with the weight matrix is shorter code."""


def resize(node: Node, rewriter: Rewriter) -> None:
    """Replace a Resize whose scales or sizes are constants.

    Interpolation is linear in the input and works axis by axis. So each axis is a product with a
    constant matrix, which usually has a few entries in each row.
    """
    attrs = attributes(node)
    sampling = read_sampling(node)
    outside = attrs.get("extrapolation_value", 0.0)
    crops = sampling.coordinate_transformation_mode == "tf_crop_and_resize"
    x = node.input[0]
    if sampling.mode != "nearest" and rewriter.dtype(x) != np.float32:
        raise UnsupportedModel(
            f"Resize: mode {sampling.mode} is supported for float32 only. "
            "Use float32, or another mode"
        )
    for number, axis in changed_axes(node, rewriter).items():
        matrix = resampling.weight_matrix(axis, sampling)
        bias = np.zeros(axis.after)
        if crops:
            positions = resampling.source_positions(axis, sampling.coordinate_transformation_mode)
            beyond = (positions < 0) | (positions > axis.before - 1)
            matrix[beyond] = 0.0
            bias[beyond] = outside
        x = _apply_axis_matrix(
            rewriter, x, number, matrix.astype(np.float32), bias.astype(np.float32)
        )
    rewriter.add_op("Identity", x, outputs=node.output)


def read_sampling(node: Node) -> resampling.SamplingSettings:
    """Return the interpolation settings of an ONNX Resize node."""
    names = {field.name for field in fields(resampling.SamplingSettings)}
    return resampling.SamplingSettings(**{k: v for k, v in attributes(node).items() if k in names})


def changed_axes(node: Node, rewriter: Rewriter) -> dict[int, resampling.ResizeAxis]:
    """Return the axes that a Resize changes, by number."""
    attrs = attributes(node)
    before = rewriter.shape(node.input[0])
    after = rewriter.infer_shape(node)
    numbers = [a % len(before) for a in attrs.get("axes") or range(len(before))]
    scales = _optional_constant(rewriter, input_at(node, 2))
    sizes = _optional_constant(rewriter, input_at(node, 3))
    roi = _optional_constant(rewriter, input_at(node, 1))
    if scales is None:
        ratios = np.array([after[n] for n in numbers]) if sizes is None else sizes
        scales = ratios / np.array([before[n] for n in numbers])
        policy = attrs.get("keep_aspect_ratio_policy", "stretch")
        if policy != "stretch":
            common = scales.min() if policy == "not_larger" else scales.max()
            scales = np.full(len(numbers), common)
    crops = attrs.get("coordinate_transformation_mode") == "tf_crop_and_resize"
    changed = {}
    for i, n in enumerate(numbers):
        region = (0.0, 1.0)
        if crops and roi is not None:
            region = (float(roi[i]), float(roi[i + len(numbers)]))
        if attrs.get("coordinate_transformation_mode") == "align_corners" and (
            not np.isclose(before[n] * scales[i], after[n], atol=1e-6)
        ):
            raise UnsupportedModel(
                "Resize: ONNX and onnxruntime disagree on align_corners where a scale gives no"
                " whole number of elements, so it cannot be verified"
            )
        axis = resampling.ResizeAxis(before[n], after[n], float(scales[i]), region)
        if axis != resampling.ResizeAxis(before[n], before[n], 1.0):
            changed[n] = axis
    return changed


def _optional_constant(rewriter: Rewriter, name: str) -> Array | None:
    """Return the value of an optional input, None if it is left out or empty."""
    if not name:
        return None
    value = rewriter.constant(name)
    if value is None:
        raise UnsupportedModel("Resize: the shape of its output depends on input values")
    return value if value.size else None


def _apply_axis_matrix(rewriter: Rewriter, x: str, axis: int, matrix: Array, bias: Array) -> str:
    """Multiply `matrix` [after, before] with the axis of `x` and add `bias` [after]."""
    rank = len(rewriter.shape(x))
    taps = int((matrix != 0).sum(axis=1).max())
    broadcast_shape = [1] * rank
    broadcast_shape[axis] = len(bias)
    if taps > _MAX_TAPS:
        order = [n for n in range(rank) if n != axis] + [axis]
        inverse_order = [order.index(n) for n in range(rank)]
        axis_last = rewriter.add_op("Transpose", x, perm=order)
        product = rewriter.add_op(
            "MatMul", axis_last, rewriter.const(np.ascontiguousarray(matrix.T))
        )
        result = rewriter.add_op("Transpose", product, perm=inverse_order)
    else:
        result = ""
        order_by_weight = np.argsort(matrix == 0, axis=1, kind="stable")  # non-zeros first
        for tap in range(max(taps, 1)):
            columns = order_by_weight[:, tap]
            weight = np.take_along_axis(matrix, columns[:, None], axis=1).reshape(broadcast_shape)
            term = rewriter.add_op("Gather", x, rewriter.const(columns.astype(np.int64)), axis=axis)
            if not (weight == 1).all():
                term = rewriter.add_op("Mul", term, rewriter.const(weight))
            result = rewriter.add_op("Add", result, term) if result else term
    if bias.any():
        result = rewriter.add_op("Add", result, rewriter.const(bias.reshape(broadcast_shape)))
    return result


def interpolation_matrices(node: Node, rewriter: Rewriter) -> tuple[Array, Array] | None:
    """Return the interpolation matrices for the height and for the width.

    Each has the shape (output size, input size). Return None if the node crops, changes the batch
    or channel axis, or its input is neither 1-D nor 2-D.
    """
    axes = changed_axes(node, rewriter)
    sampling = read_sampling(node)
    shape = rewriter.shape(node.input[0])
    crops = sampling.coordinate_transformation_mode == "tf_crop_and_resize"
    if crops or len(shape) not in (3, 4) or min(axes, default=0) < 2:
        return None
    per_axis = [
        resampling.weight_matrix(axes[axis], sampling) if axis in axes else np.eye(shape[axis])
        for axis in range(2, len(shape))
    ]
    return (per_axis[0] if len(per_axis) == 2 else np.eye(1)), per_axis[-1]


def explicit_aligned_sizes(node: Node, rewriter: Rewriter) -> None:
    """Give a Resize that aligns corners its output sizes in place of scales.

    onnxruntime, which the result is compared with, aligns whole numbers of elements.
    """
    attrs = attributes(node)
    if attrs.get("coordinate_transformation_mode") == "align_corners" and not input_at(node, 3):
        shape = rewriter.infer_shape(node)
        sizes = add_ints(rewriter, *(shape[axis] for axis in attrs.get("axes", range(len(shape)))))
        rewriter.add_op("Resize", node.input[0], "", "", sizes, outputs=node.output, **attrs)
