"""Readers for operators that move elements to positions that are known at compile time.

Where possible, they keep the stored element type and axis order of a value. In an `order`, entry i
is the ONNX axis that is stored as axis i. `values.held` maps each ONNX name to its stored form.

`values.weights` holds each dequantised constant as its integers and their scales.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Shape, Tensor, constant, indices
from tinymlaas.models.graph.from_onnx.quantisation import (
    affine_for,
    affine_of_readers,
    int8_codes,
    quantise_to_int8,
)
from tinymlaas.models.graph.from_onnx.values import (
    INT8,
    UINT8,
    Refusal,
    StoredValue,
    Values,
    channels_last,
    identity_order,
    permute,
)
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at


def identity(values: Values, node: Node) -> None:
    """Read Identity, or a Dropout that is not in training mode and whose mask is unused."""
    training = input_at(node, 2) and values.require_constant(node.input[2], "training mode").any()
    if training or any(map(values.is_read, node.output[1:])):
        raise Refusal(
            "supported only where it changes nothing: not in training mode, nor with its mask used"
        )
    values.held[node.output[0]] = values.stored(node.input[0])


def transpose(values: Values, node: Node) -> None:
    """Read Transpose. No operator is added: only the recorded axis order changes."""
    name = node.input[0]
    permutation = attributes(node).get("perm") or identity_order(len(values.shape(name)))[::-1]
    if name in values.weights:
        steps, scales = values.weights[name]
        values.weights[node.output[0]] = steps.transpose(permutation), scales.transpose(permutation)
    else:
        values.held[node.output[0]] = _permute_axis_order(values.stored(name), permutation)


def _permute_axis_order(stored_value: StoredValue, permutation: Sequence[int]) -> StoredValue:
    return StoredValue(stored_value.tensor, tuple(map(permutation.index, stored_value.order)))


def reshape(values: Values, node: Node) -> None:
    """Read Reshape, Flatten, Squeeze and Unsqueeze."""
    source = values.stored(node.input[0])
    values.held[node.output[0]] = reshape_value(values, source, values.shape(node.output[0]))


def reshape_value(values: Values, source: StoredValue, shape: Shape) -> StoredValue:
    """Return `source` reshaped to `shape`, which is in ONNX's axis order.

    A transpose is added only if the reshape merges axes that are not stored next to each other and
    in order.
    """
    before = permute(source.tensor.shape, np.argsort(source.order).tolist())
    order = _order_after_reshape(source.order, before, shape)
    if order is None:
        source = StoredValue(values.in_order(source, identity_order(len(before))), ())
        order = identity_order(len(shape))
    return StoredValue(values.graph.reshape(source.tensor, permute(shape, order)), order)


def _order_after_reshape(order: Shape, before: Shape, after: Shape) -> Shape | None:
    """Return a storage order for the shape `after` in which no element has to move, or None.

    The value now has the ONNX shape `before`, and is stored in `order`.
    """
    if 0 in before:
        return None
    non_unit = [axis for axis in order if before[axis] != 1]
    # Each run of old axes must be stored together and in order. Its new axes take its position.
    new_axes_by_start = {}
    for old, new in _pair_reshape_axes(before, after):
        start = non_unit.index(old[0])
        if non_unit[start : start + len(old)] != old:
            return None
        new_axes_by_start[start] = new
    stored = (axis for start in sorted(new_axes_by_start) for axis in new_axes_by_start[start])
    return tuple(axis if size == 1 else next(stored) for axis, size in enumerate(after))


def _pair_reshape_axes(old: Shape, new: Shape) -> Iterator[tuple[list[int], list[int]]]:
    """Pair up the axes of a reshape, as the shortest runs that have equal element counts.

    Axes of size 1 are left out. For (6, 4) and (2, 3, 4), yield ([0], [0, 1]) and ([1], [2]).
    """
    left, right = ([axis for axis, size in enumerate(shape) if size != 1] for shape in (old, new))
    while left:
        before, after = [left.pop(0)], [right.pop(0)]
        while surplus := prod(old[axis] for axis in before) - prod(new[axis] for axis in after):
            if surplus > 0:
                after.append(right.pop(0))
            else:
                before.append(left.pop(0))
        yield before, after


def read_depth_space(values: Values, node: Node) -> None:
    """Read DepthToSpace and SpaceToDepth, by the formulas of the ONNX operator documentation."""
    attrs = attributes(node)
    (batch, depth, height, width) = values.shape(node.input[0])
    block = attrs["blocksize"]
    if node.op_type == "SpaceToDepth":
        shape = (batch, depth, height // block, block, width // block, block)
        permutation = (0, 3, 5, 1, 2, 4)
    elif attrs.get("mode", "DCR") == "DCR":
        shape = (batch, block, block, depth // block**2, height, width)
        permutation = (0, 3, 4, 1, 5, 2)
    else:
        shape = (batch, depth // block**2, block, block, height, width)
        permutation = (0, 1, 4, 2, 5, 3)
    (name,) = node.input
    (result,) = node.output
    moved = _permute_axis_order(reshape_value(values, values.stored(name), shape), permutation)
    if values.axis_order(name) == channels_last(4):  # keep NHWC, which the next convolution needs
        channels_last_order = (
            (0, 4, 5, 1, 2, 3) if node.op_type == "SpaceToDepth" else (0, 2, 3, 4, 5, 1)
        )
        values.put(result, values.in_order(moved, channels_last_order), channels_last(4))
    else:
        values.held[result] = reshape_value(values, moved, values.shape(result))


def concat(values: Values, node: Node) -> None:
    """Read Concat. If the result is quantised, each input is requantised to its scale first."""
    result = node.output[0]
    dtype = values.dtype(node.output[0])
    names = [name for name in node.input if 0 not in values.shape(name)] or node.input
    # ONNX's own order is the least tuple, so `max` prefers any other, such as channels last.
    order = max(map(values.axis_order, names))
    parts = [values.get(name, order) for name in names]
    if dtype in (INT8, UINT8) and (quantised := [x for x in parts if x.affine]):
        first = values.convert_type(quantised[0], INT8).affine
        assert first is not None  # noqa: S101 - for the type checker
        parts = [values.reinterpret_as_int8(x, first) for x in parts]
    elif target := affine_of_readers(values, result):
        parts = [quantise_to_int8(values, x, target) for x in parts]
    else:
        parts = [values.convert_type(x, dtype) for x in parts]
    axis = order.index(attributes(node)["axis"] % len(order))
    shape = permute(values.shape(result), order)
    values.put(
        result, values.graph.add_move("CONCATENATION", *parts, shape=shape, axis=axis), order
    )


def slice_value(values: Values, source: StoredValue, ranges: Mapping[int, range]) -> StoredValue:
    """Return a slice of `source`. `ranges` maps ONNX axes to ranges; other axes are kept whole."""
    x, order = source
    stored_ranges = [
        ranges.get(axis, range(size)) for axis, size in zip(order, x.shape, strict=True)
    ]
    return StoredValue(values.graph.slice(x, stored_ranges), order)


def slice_(values: Values, node: Node) -> None:
    """Read Slice with constant bounds."""
    starts, ends, axes, steps = (
        values.require_constant(node.input[position], "bounds").tolist()
        if input_at(node, position)
        else []
        for position in range(1, 5)
    )
    shape = values.shape(node.input[0])
    bounds = zip(axes or range(len(starts)), starts, ends, steps or [1] * len(starts), strict=True)
    # With a negative step, ONNX clamps a start before the first element to that element, whereas
    # Python would give an empty range.
    ranges = {
        axis % len(shape): range(shape[axis])[max(start, -shape[axis]) : end : step]
        for axis, start, end, step in bounds
    }
    values.held[node.output[0]] = slice_value(values, values.stored(node.input[0]), ranges)


def split(values: Values, node: Node) -> None:
    """Read Split."""
    source = values.stored(node.input[0])
    start = 0
    axis = attributes(node).get("axis", 0) % len(source.order)
    for name in node.output:
        end = start + values.shape(name)[axis]
        values.held[name] = slice_value(values, source, {axis: range(start, end)})
        start = end


def gather_constant(values: Values, x: Tensor, positions: Array, axis: int) -> Tensor:
    """Gather the constant, non-negative `positions` along the stored `axis` of `x`.

    Evenly spaced indices become a slice, and others a GATHER.
    """
    step = int(positions[1] - positions[0]) if len(positions) > 1 else 1
    if step and (np.diff(positions) == step).all():
        ranges = [range(size) for size in x.shape]
        ranges[axis] = range(int(positions[0]), int(positions[-1]) + (1 if step > 0 else -1), step)
        return values.graph.slice(x, ranges)
    shape = (*x.shape[:axis], len(positions), *x.shape[axis + 1 :])
    return values.graph.add_move("GATHER", x, indices(positions), shape=shape, axis=axis)


def pad(values: Values, node: Node) -> None:
    """Read Pad. Negative pads crop the input, and become a slice."""
    name = node.input[0]
    mode = attributes(node).get("mode", "constant")
    shape = values.shape(name)
    pads = np.zeros((len(shape), 2), int)
    axes = values.require_constant(node.input[3], "axes") if input_at(node, 3) else slice(None)
    pads[axes] = values.require_constant(node.input[1], "pads").reshape(2, -1).T
    cut = np.maximum(-pads, 0).tolist()
    crop_ranges = {axis: range(first, shape[axis] - last) for axis, (first, last) in enumerate(cut)}
    x, order = slice_value(values, values.stored(name), crop_ranges)
    added = np.maximum(pads, 0)[list(order)]
    padded = permute(values.shape(node.output[0]), order)
    if not added.any():
        pass
    elif mode == "constant":
        x, fill = _prepare_pad_value(values, node, x)
        x = values.graph.add_move(
            "PADV2" if fill else "PAD", x, indices(added), *fill, shape=padded
        )
    elif mode == "reflect" and (added < np.array(x.shape)[:, None]).all():
        x = values.graph.add_move("MIRROR_PAD", x, indices(added), shape=padded, mode=0)
    else:
        # For the other modes, pad the indices of each axis with NumPy, and gather by them.
        for axis, both in enumerate(added):
            x = gather_constant(values, x, np.pad(np.arange(x.shape[axis]), both, mode), axis)
    values.put(node.output[0], x, order)


def _prepare_pad_value(values: Values, node: Node, x: Tensor) -> tuple[Tensor, list[Tensor]]:
    """Return `x` in a type that can represent the pad value, and the operands for that value.

    The list holds one constant for a PADV2, or is empty if a PAD's zero is the right value.
    """
    value = values.require_constant(node.input[2], "value") if input_at(node, 2) else np.zeros(0)
    fill = value.item() if value.size else 0
    dtype = values.dtype(node.input[0])
    if not fill and (dtype == FLOAT or x.affine is None):
        return x, []
    if target := affine_for(values, node.input[:1], node.output[0]):
        x = quantise_to_int8(values, x, target)
        fill = int8_codes(np.asarray(fill), target)
    elif dtype == UINT8 and x.dtype == INT8:
        # The uint8 values are stored as int8, with 128 subtracted.
        fill -= 128
    else:
        x = values.convert_type(x, dtype)
    return x, [replace(constant(fill, x.dtype), affine=x.affine)]


def tile_or_expand(values: Values, node: Node) -> None:
    """Read Tile and Expand."""
    order = values.common_order(node.input[:1], node.output[0])
    x = values.get(node.input[0], order)
    shape = permute(values.shape(node.output[0]), order)
    if x.shape != shape:
        counts = indices([new // old for new, old in zip(shape, x.shape, strict=True)])
        x = values.graph.add_move("TILE", x, counts, shape=shape)
    values.put(node.output[0], x, order)
