"""Readers for operators along whole axes: reductions, ArgMax, ArgMin, Softmax, normalisation.

An *updatable* module is a compiled model that accepts retrained weights.
"""

from __future__ import annotations

from collections.abc import Collection
from math import prod

import numpy as np

from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine, Shape, constant, indices
from tinymlaas.models.graph.from_onnx.quantisation import (
    affine_for,
    affine_unless_overflow,
    can_sum,
    real_span,
)
from tinymlaas.models.graph.from_onnx.values import Reader, Refusal, Values, move_axis_last, permute
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.graph.substitutes import add_max_as_pool
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

_PROBABILITIES = Affine.of(1 / 256, -128)  # what the int8 softmax gives
_MAX_SOFTMAX_CLASSES = 511  # of the int8 softmax: the reciprocal of a larger sum has too few bits
_INT64 = 4  # in the schema's TensorType


def make_reduction_reader(operator: str) -> Reader:
    """Return a reader that translates an ONNX reduction node to the graph `operator`."""

    def read(values: Values, node: Node) -> None:
        attrs = attributes(node)
        rank = len(values.shape(node.input[0]))
        axes = attrs.get("axes", [])
        if input_at(node, 1):
            axes = values.require_constant(node.input[1], "axes").ravel().tolist()
        if not rank or (not axes and attrs.get("noop_with_empty_axes")):
            values.held[node.output[0]] = values.stored(node.input[0])
        else:
            add_reduction(values, node, operator, {axis % rank for axis in axes} or range(rank))

    return read


def add_reduction(values: Values, node: Node, operator: str, axes: Collection[int]) -> None:
    """Add the reduction `operator` over `axes` of the node's first input, on int8 if possible."""
    name = node.input[0]
    result = node.output[0]
    (x, order) = values.stored(name)
    shape = values.shape(result)
    stored_axes = sorted(map(order.index, axes))
    keep = len(shape) == len(order)
    result_order = order if keep else _order_without_axes(order, axes)
    stored_shape = permute(shape, result_order)
    if x.affine and traits(operator).shares_scale:  # the extreme of the integers is the real one's
        pooled = add_max_as_pool(values.graph, x, stored_axes) if operator == "REDUCE_MAX" else None
        extreme = pooled or values.graph.add_move(
            operator, x, indices(stored_axes), shape=stored_shape, keep_dims=keep
        )
        values.put(result, extreme, result_order)
        return
    target = affine_for(values, [name], result) if operator in ("MEAN", "SUM") else None
    if target is not None:
        terms = prod(x.shape) // prod(shape) if operator == "SUM" else 1
        target = affine_unless_overflow(target, terms * real_span(values, name))
        if not can_sum(values, prod(x.shape[axis] for axis in stored_axes), [name]):
            target = None
    x = x if target else values.raw(name, order)
    output = values.graph.add(operator, x, indices(stored_axes), shape=stored_shape, keep_dims=keep)
    output.affine = target
    values.put(result, output, result_order)


def _order_without_axes(order: Shape, axes: Collection[int]) -> Shape:
    """Return the order of the axes that are left when `axes` are removed."""
    return tuple(axis - sum(gone < axis for gone in axes) for axis in order if axis not in axes)


def make_arg_min_max_reader(operator: str) -> Reader:
    """Return the reader of ArgMax or ArgMin. Quantised values are compared as they are stored."""

    def read(values: Values, node: Node) -> None:
        attrs = attributes(node)
        (x, order) = values.stored(node.input[0])
        graph = values.graph
        axis = attrs.get("axis", 0) % len(order)
        stored_axis = order.index(axis)
        if last := attrs.get("select_last_index"):
            ranges = [range(size) for size in x.shape]
            x = graph.slice(
                x, [*ranges[:stored_axis], ranges[stored_axis][::-1], *ranges[stored_axis + 1 :]]
            )
        shape = x.shape[:stored_axis] + x.shape[stored_axis + 1 :]
        position = graph.add(
            operator, x, indices(stored_axis), shape=shape, dtype=np.int64, output_type=_INT64
        )
        if last:
            position = graph.add("SUB", constant(x.shape[stored_axis] - 1, np.int64), position)
        result_order = order if attrs.get("keepdims", 1) else _order_without_axes(order, [axis])
        values.put(node.output[0], position, result_order)

    return read


def softmax(values: Values, node: Node) -> None:
    """Read Softmax. It is computed on int8 if the result's steps are no finer than 1/256."""
    classes = values.shape(node.input[0])[attributes(node).get("axis", -1)]
    output_affine = affine_for(values, node.input, node.output[0])
    # The calibrated range often ends just below 1, which gives a slightly finer scale. An updatable
    # module must keep its operators when it is retrained, so it accepts that. The kernel's error is
    # then still less than a step.
    min_scale = _PROBABILITIES.scale / (1.5 if values.updatable else 1)
    can_use_int8 = (
        output_affine and output_affine.scale >= min_scale and classes <= _MAX_SOFTMAX_CLASSES
    )
    _add_along_axis(values, node, "SOFTMAX", _PROBABILITIES if can_use_int8 else None, beta=1.0)


def log_softmax(values: Values, node: Node) -> None:
    """Read LogSoftmax; on int8 only if its output has the kernel's fixed range, down to −16."""
    kernel_affine = traits("LOG_SOFTMAX").fixed_scale[DType.INT8]
    output_affine = affine_for(values, node.input, node.output[0])
    _add_along_axis(
        values, node, "LOG_SOFTMAX", kernel_affine if kernel_affine.equals(output_affine) else None
    )


def lp_normalization(values: Values, node: Node) -> None:
    """Read LpNormalization. It is on int8 if the result's steps are no finer than 1/128."""
    if attributes(node).get("p", 2) != 2:
        raise Refusal("only the norm with p = 2 is supported")
    kernel_affine = traits("L2_NORMALIZATION").fixed_scale[DType.INT8]
    output_affine = affine_for(values, node.input, node.output[0])
    can_use_int8 = output_affine and output_affine.scale >= kernel_affine.scale
    _add_along_axis(values, node, "L2_NORMALIZATION", kernel_affine if can_use_int8 else None)


def _add_along_axis(
    values: Values, node: Node, operator: str, target: Affine | None, **options: float
) -> None:
    """Add `operator`, such as SOFTMAX, after moving the node's ``axis`` to the last position.

    `target` is the quantisation of its int8 result, or None to compute it in float.
    """
    order = move_axis_last(values.axis_order(node.input[0]), attributes(node).get("axis", -1))
    x = values.get_operand(node.input[0], order, target)
    output = values.add(operator, x, shape=x.shape, affine=target, **options)
    values.put(node.output[0], output, order)
