"""Operators that move values, and resizing. The interpreter gives results their declared shapes.

`require` refuses a form that is not implemented. The results equal those of TFLM (TensorFlow Lite
for Microcontrollers) bit for bit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter.fixed_point import round_half_away, shift_right
from tinymlaas.models.integer_interpreter.reader import (
    INT8,
    DeclaredOperator,
    DeclaredTensor,
    Kernel,
    require,
)

_FRACTION_BITS = 10  # of a position in bilinear resizing


def _require_same_quantisation(
    node: DeclaredOperator, tensors: tuple[DeclaredTensor | None, ...]
) -> None:
    kinds = {(*tensor.scales, tensor.zero_point) for tensor in (node.output, *tensors) if tensor}
    require(len(kinds) == 1, "that changes the quantisation")


def _prepare_reshape(_: DeclaredOperator) -> Kernel:
    return lambda values, *_: values


def _prepare_concatenation(node: DeclaredOperator) -> Kernel:
    _require_same_quantisation(node, node.inputs)
    require(not node.option("fusedActivationFunction"), "with a fused activation")
    axis = node.option("axis")
    return lambda *parts: np.concatenate(parts, axis)


def _prepare_split(node: DeclaredOperator, source: int, axis: int) -> Kernel:
    """Return the kernel of a split. `source` and `axis` are those operands' input positions."""
    split_axis = node.input(axis).constant.item()
    ends = np.cumsum([output.shape[split_axis] for output in node.outputs])[:-1]
    return lambda *inputs: np.split(inputs[source], ends, split_axis)


def _slice(values: Array, begin: Array, sizes: Array) -> Any:
    bounds = zip(begin.tolist(), sizes.tolist(), strict=True)
    return values[tuple(slice(first, None if n < 0 else first + n) for first, n in bounds)]


def _update_slice(values: Array, update: Array, begin: Array) -> Array:
    result = values.copy()
    inside = np.clip(begin, 0, np.subtract(values.shape, update.shape))
    _slice(result, inside, np.array(update.shape))[...] = update
    return result


def _prepare_strided_slice(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a STRIDED_SLICE with constant bounds; a mask has a bit per axis."""
    rare = ("ellipsisMask", "newAxisMask", "offset")
    require(not any(map(node.option, rare)), "with an ellipsis, a new axis or an offset")
    bounds = (node.input(number).constant.tolist() for number in (1, 2, 3))
    parts = list[Any]()
    for axis, (first, last, step) in enumerate(zip(*bounds, strict=True)):
        start = None if node.option("beginMask") >> axis & 1 else first
        stop = None if node.option("endMask") >> axis & 1 else last
        shrinks = node.option("shrinkAxisMask") >> axis & 1
        parts.append((start or 0) if shrinks else slice(start, stop, step))
    index = tuple(parts)
    return lambda values, *_: values[index]


def _prepare_pad(node: DeclaredOperator) -> Kernel:
    _require_same_quantisation(node, node.inputs[2:])
    y = node.output
    sizes = zip(node.input(1).constant.tolist(), node.input(0).shape, strict=True)
    inside = tuple(slice(before, before + size) for (before, _), size in sizes)

    def run(values: Array, _: Array, filling: Array | None = None) -> Array:
        padded = np.full(y.shape, y.zero_point if filling is None else filling.item(), y.type)
        padded[inside] = values
        return padded

    return run


def _prepare_gather(node: DeclaredOperator) -> Kernel:
    require(not node.option("batchDims"), "with batch dimensions")

    def run(values: Array, indices: Array) -> Any:
        if ((indices < 0) | (indices >= values.shape[node.option("axis")])).any():
            raise UnsupportedModel(
                "GATHER is given an index that is out of range for its table when the model runs"
            )
        return values.take(indices, node.option("axis"))

    return run


def _read_blocks(node: DeclaredOperator) -> tuple[int, int, list[list[int]]]:
    """Return the block height and width of a space/batch operator, and its paddings or crops."""
    block = node.input(1).constant.tolist()
    margins = node.input(2).constant.tolist()
    if len(block) == 1:
        block = [*block, 1]
        margins = [*margins, [0, 0]]
    return block[0], block[1], [[0, 0], *margins, [0, 0]]


def _to_image(values: Array) -> Array:
    """Return `values` as NHWC. A tensor with three axes gets a width of 1."""
    return values[:, :, None] if values.ndim == 3 else values


def _prepare_space_to_batch(node: DeclaredOperator) -> Kernel:
    """Return the kernel of a SPACE_TO_BATCH_ND, which pads with the zero point.

    TFLM pads with 0 instead, so the static files that we prepare have no padding in this operator.
    """
    block_height, block_width, margins = _read_blocks(node)

    def run(values: Array, *_: Array) -> Array:
        padded = np.pad(_to_image(values), margins, constant_values=node.output.zero_point)
        batch, height, width, channels = padded.shape
        blocks = padded.reshape(
            batch, height // block_height, block_height, width // block_width, block_width, channels
        )
        return blocks.transpose(2, 4, 0, 1, 3, 5)

    return run


def _prepare_batch_to_space(node: DeclaredOperator) -> Kernel:
    """Return the kernel that interleaves a batch into blocks of pixels, and crops the result."""
    block_height, block_width, (_, (top, bottom), (left, right), _) = _read_blocks(node)

    def run(values: Array, *_: Array) -> Array:
        height, width, channels = _to_image(values).shape[1:]
        blocks = values.reshape(block_height, block_width, -1, height, width, channels)
        uncropped_image = blocks.transpose(2, 3, 0, 4, 1, 5).reshape(
            -1, height * block_height, width * block_width, channels
        )
        return uncropped_image[
            :, top : height * block_height - bottom, left : width * block_width - right
        ]

    return run


def _read_resizing(node: DeclaredOperator, axis: int) -> tuple[int, int]:
    """Return a resize's input and output lengths on `axis`; 1 less each if it aligns corners."""
    old, new = node.input(0).shape[axis], node.output.shape[axis]
    return (old - 1, new - 1) if node.option("alignCorners") and new > 1 else (old, new)


def _prepare_resize_nearest(node: DeclaredOperator) -> Kernel:
    def find_sources(axis: int) -> Any:
        old, new = _read_resizing(node, axis)
        centres = np.arange(node.output.shape[axis]) + node.option("halfPixelCenters") / 2
        exact = centres.astype(np.float32) * (np.float32(old) / np.float32(new))
        nearest = round_half_away(exact) if node.option("alignCorners") else np.floor(exact)
        return np.minimum(nearest.astype(np.int64), node.input(0).shape[axis] - 1)

    rows, columns = find_sources(1), find_sources(2)
    return lambda values, _: values.take(rows, 1).take(columns, 2)


def _prepare_resize_bilinear(node: DeclaredOperator) -> Kernel:
    """Return the kernel that interpolates along y and then x in fixed point, and rounds once."""
    node.require_types(INT8, 0)
    unit = 1 << _FRACTION_BITS

    def interpolate(values: Array, axis: int) -> Any:
        old, new = _read_resizing(node, axis)
        step = (unit * old + new // 2) // new
        last = values.shape[axis] - 1
        positions = np.arange(node.output.shape[axis]) * step
        # With half-pixel centres, output n lies at (n + 1/2) × step − 1/2.
        positions += (step // 2 - unit // 2) * node.option("halfPixelCenters")
        lower, upper = np.clip([positions // unit, -(-positions // unit)], 0, last)
        share = (positions - lower * unit).reshape(-1, *[1] * (3 - axis))
        return values.take(lower, axis) * (unit - share) + values.take(upper, axis) * share

    def run(values: Array, _: Array) -> Any:
        fine = interpolate(interpolate(values, 1), 2)
        return shift_right(fine, 2 * _FRACTION_BITS).astype(np.int8)

    return run


OPERATORS: dict[str, Callable[[DeclaredOperator], Kernel]] = {
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE", "SQUEEZE"), _prepare_reshape),
    **dict.fromkeys(("PAD", "PADV2"), _prepare_pad),
    "BATCH_TO_SPACE_ND": _prepare_batch_to_space,
    "BROADCAST_TO": lambda node: lambda values, _: np.broadcast_to(values, node.output.shape),
    "CONCATENATION": _prepare_concatenation,
    "DYNAMIC_UPDATE_SLICE": lambda _: _update_slice,
    "GATHER": _prepare_gather,
    "PACK": lambda node: lambda *parts: np.stack(parts, node.option("axis")),
    "RESIZE_BILINEAR": _prepare_resize_bilinear,
    "RESIZE_NEAREST_NEIGHBOR": _prepare_resize_nearest,
    "REVERSE_V2": lambda _: lambda values, axes: np.flip(values, axes.ravel().tolist()),
    "SLICE": lambda _: _slice,
    "SPACE_TO_BATCH_ND": _prepare_space_to_batch,
    "SPLIT": lambda node: _prepare_split(node, source=1, axis=0),
    "SPLIT_V": lambda node: _prepare_split(node, source=0, axis=2),
    "STRIDED_SLICE": _prepare_strided_slice,
    "TRANSPOSE": lambda _: np.transpose,
    "UNPACK": lambda node: lambda values: list(np.moveaxis(values, node.option("axis"), 0)),
}
