"""Rewrites operators that would stay on the CPU as operators that the Ethos-U computes exactly.

Each rule adds operators to a graph and returns the tensors that replace the operator's outputs, or
None to keep the operator. No rule changes a bit of any result.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import accumulate

import numpy as np

from tinymlaas.compiler.lower.tensor_checks import require_affine
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine, Graph, Operator, Shape, Tensor, constant, indices
from tinymlaas.workers.compilers.ethos_u.placement import (
    computed_from_constants,
    has_narrow_sums,
    may_cost_ram,
)

_BRICK = 16  # the channels that the NPU stores together
_MIN_GROUP_CHANNELS = 8  # the channels that it multiplies together
_VALID = 1  # the schema's Padding without a margin


def rewrite_for_npu(graph: Graph, accelerator: str, *, saves_ram: bool) -> list[Operator]:
    """Return the operators of `graph`, with others in place of those that a rule rewrites.

    With `saves_ram`, those that may need more RAM on the NPU are left as they are.
    """
    rules = (
        _RULES if "u85" in accelerator else _RULES | {"RESIZE_BILINEAR": _average_repeated_pixels}
    )
    constant_tensors = computed_from_constants(graph)
    operators = []
    for operator in graph.operators:
        parts = Graph([])
        results = None
        is_costly = saves_ram and may_cost_ram(operator)
        if operator.name in rules and _has_plain_operands(operator, constant_tensors):
            results = None if is_costly else rules[operator.name](parts, operator)
        if results is None:
            operators.append(operator)
        else:
            outputs = dict(zip(results, operator.outputs, strict=True))
            operators += parts.with_tensors(outputs).operators
    return operators


def _has_plain_operands(operator: Operator, constant_tensors: set[Tensor]) -> bool:
    """Return whether `operator` computes int8 or int16 from its first input and from constants."""
    source, *parameters = operator.inputs
    return (
        source.element_type in (DType.INT8, DType.INT16)
        and source.affine is not None
        and not (source.data is not None or source.variable or source in constant_tensors)
        and all(x.data is not None for x in parameters)
    )


def _split_groups(graph: Graph, layer: Operator) -> list[Tensor] | None:
    """Write a grouped convolution as slices, plain convolutions and a concatenation.

    Vela does that too, but pads only one side. Narrow groups are joined, with zeros between their
    weights, because the NPU would be mostly idle for each.
    """
    source, weights, *biases = layer.inputs
    (result,) = layer.outputs
    depth = weights.shape[-1]
    groups = source.shape[-1] // depth
    if groups == 1 or has_narrow_sums(layer):
        return None
    weight_values = np.asarray(weights.data)
    filters = len(weight_values) // groups
    if depth == filters == 1:
        taps = _with_data(weights, weight_values.transpose(3, 1, 2, 0), axis=3)
        depthwise = replace(layer, name="DEPTHWISE_CONV_2D")
        return [
            graph.add_copy(depthwise, [source, taps, *biases], result.shape, depth_multiplier=1)
        ]
    joined_count = -(-_MIN_GROUP_CHANNELS // max(depth, filters))
    parts = []
    for first in range(0, groups, joined_count):
        count = min(joined_count, groups - first)
        channels = slice(first * filters, (first + count) * filters)
        part_weights = _ungroup_weights(weight_values[channels], count)
        operands = [
            _slice_axis(graph, source, 3, first * depth, count * depth),
            _with_data(weights, part_weights, channels),
            *(_with_data(x, x.data[channels], channels) for x in biases if x.data is not None),
        ]
        parts.append(graph.add_copy(layer, operands, (*result.shape[:3], count * filters)))
    return parts if len(parts) == 1 else [_concatenate(graph, parts, 3)]


def _ungroup_weights(weights: Array, groups: int) -> Array:
    """Return the weights of the plain convolution that equals one with `groups`."""
    filters, height, width, depth = weights.shape
    blocks = np.zeros((groups, filters // groups, height, width, groups, depth), weights.dtype)
    for group, block in enumerate(np.split(weights, groups)):
        blocks[group, :, :, :, group] = block
    return blocks.reshape(filters, height, width, groups * depth)


def _with_data(x: Tensor, data: Array, channels: slice = slice(None), axis: int = 0) -> Tensor:
    """Return a constant with `data`, and with the scales that `x` has for `channels`."""
    affine = x.affine
    if affine is not None and len(affine.scales) > 1:
        affine = Affine(affine.scales[channels], affine.zero_points[channels], axis)
    return Tensor(data.shape, x.dtype, data, affine)


def _slice_axis(graph: Graph, x: Tensor, axis: int, start: int, size: int) -> Tensor:
    ranges = [range(length) for length in x.shape]
    ranges[axis] = range(start, start + size)
    return graph.slice(x, ranges)


def _average_repeated_pixels(graph: Graph, operator: Operator) -> list[Tensor] | None:
    """Write a bilinear doubling as a nearest one, followed by a mean of 2×2 neighbours.

    This is for a U55 or U65, and a doubling without half-pixel centres, which Vela does not compute
    exactly. With few channels, or for larger factors, our kernel on the CPU is faster. These NPUs
    resize no batch.
    """
    image = operator.inputs[0]
    (result,) = operator.outputs
    batch, height, width, depth = image.shape
    is_plain = not (operator.option("align_corners") or operator.option("half_pixel_centers"))
    is_doubled = result.shape[1:3] == (2 * height, 2 * width) and image.affine == result.affine
    if not (is_plain and is_doubled and batch == 1 and depth >= _BRICK):
        return None
    for axis in (1, 2):  # TFLM repeats the last row and column
        edge = _slice_axis(graph, image, axis, image.shape[axis] - 1, 1)
        image = _concatenate(graph, [image, edge], axis)
    sides = 2 * height + 2, 2 * width + 2
    shape = batch, *sides, depth
    image = graph.add_move("RESIZE_NEAREST_NEIGHBOR", image, indices(sides), shape=shape)
    image = graph.slice(image, [range(size) for size in (batch, sides[0] - 1, sides[1] - 1, depth)])
    return [_average_neighbours(graph, image, result.shape)]


def _average_neighbours(graph: Graph, image: Tensor, shape: Shape) -> Tensor:
    """Add the mean of 2×2 stored integers. As in a resize, halves go away from the integer 0."""
    affine = require_affine(image, DType.INT8)
    depth = image.shape[3]
    # A layer rounds twice, first at its lowest bit. With even weights, only the second counts.
    weights = constant(np.full((1, 2, 2, depth), 2), np.int8)
    weights.affine = Affine.of(1 / 8)
    bias = constant(np.full(depth, 8 * affine.zero_point), np.int32)
    bias.affine = Affine.of(affine.scale / 8)
    options = {"padding": _VALID, "stride_h": 1, "stride_w": 1, "depth_multiplier": 1}
    mean = graph.add("DEPTHWISE_CONV_2D", image, weights, bias, shape=shape, **options)
    mean.affine = Affine.of(affine.scale)
    # This keeps the integers, and gives them their zero point back. It becomes a table.
    offset = constant(0, np.int8)
    offset.affine = affine
    result = graph.add("ADD", mean, offset)
    result.affine = affine
    return result


def _concatenate(graph: Graph, parts: list[Tensor], axis: int) -> Tensor:
    shape = list(parts[0].shape)
    shape[axis] = sum(part.shape[axis] for part in parts)
    return graph.add_move("CONCATENATION", *parts, shape=shape, axis=axis)


def _split_as_slices(graph: Graph, operator: Operator) -> list[Tensor] | None:
    """Write a SPLIT_V as a slice for each part."""
    source, _, stored_axis = operator.inputs
    if len(operator.outputs) == 1 or any(x.affine != source.affine for x in operator.outputs):
        return None
    axis = np.asarray(stored_axis.data).item()
    sizes = [x.shape[axis] for x in operator.outputs]
    starts = accumulate(sizes, initial=0)
    return [
        _slice_axis(graph, source, axis, start, size)
        for start, size in zip(starts, sizes, strict=False)
    ]


def _transpose_as_reshape(graph: Graph, operator: Operator) -> list[Tensor] | None:
    """Write a transposition that moves no element as a reshape, which `tables` looks through."""
    source, order = operator.inputs
    (result,) = operator.outputs
    if source.affine != result.affine:
        return None
    axes = np.asarray(order.data) % len(source.shape)
    long_axes = [axis for axis in axes if source.shape[axis] > 1]
    if long_axes != sorted(long_axes):
        return None
    return [graph.add_move("RESHAPE", source, indices(result.shape), shape=result.shape)]


_RULES: dict[str, Callable[[Graph, Operator], list[Tensor] | None]] = {
    "CONV_2D": _split_groups,
    "SPLIT_V": _split_as_slices,
    "TRANSPOSE": _transpose_as_reshape,
}
