"""MIRROR_PAD, BROADCAST_TO, FILL, SPACE_TO_DEPTH and DEPTH_TO_SPACE, as strided copies."""

from __future__ import annotations

from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.compiler.layers import MoveLayer, Region, ReshapeLayer
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.data_movement import add_copy, common_itemsize, concat_layer
from tinymlaas.compiler.lower.indexing import INTEGERS
from tinymlaas.compiler.lower.tensor_checks import CannotLower, as_nhwc, require_type
from tinymlaas.compiler.strides import broadcast_strides, contiguous, permute_axes, slice_layout
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor

_SYMMETRIC = 1  # in the schema's MirrorPadMode: the border itself is mirrored too


def mirror_pad(context: Context) -> None:
    """Lower MIRROR_PAD: along each axis, the tensor between two reversed slices of itself."""
    context.check_arity(2)
    x = context.input()
    target = context.output()
    dtype = require_type(x, DType.FLOAT32, *INTEGERS)
    itemsize = common_itemsize(x, target)
    flat = context.const_ints(1, "paddings")
    # In the other mode, REFLECT, the one element at the border is not repeated.
    skipped = int(context.options.mode != _SYMMETRIC)
    pads = list(zip(flat[::2], flat[1::2], strict=True))
    if len(pads) != len(x.shape) or any(
        min(both) < 0 or max(both) > size - skipped
        for both, size in zip(pads, x.shape, strict=True)
    ):
        raise CannotLower(f"paddings {list(flat)} for shape {x.shape} are invalid")
    padded = tuple(size + sum(both) for size, both in zip(x.shape, pads, strict=True))
    context.check_shapes(padded == target.shape)

    def part(tensor: Tensor, axis: int, indices: range) -> Tensor:
        """Add a step that copies `indices` of `tensor` along `axis`; return its result."""
        ranges = [
            indices if dimension == axis else range(size)
            for dimension, size in enumerate(tensor.shape)
        ]
        counts, strides, start = slice_layout(tensor.shape, ranges)
        piece = context.new_tensor(target.name, counts, dtype)
        region = Region(0, counts, strides, contiguous(counts), start)
        context.add(MoveLayer(prod(counts), itemsize, (region,)), [tensor], [piece])
        return piece

    axes = [axis for axis, both in enumerate(pads) if any(both)]
    if not axes:
        context.add(ReshapeLayer(x.nbytes))
    for axis in axes:
        # Pad one axis at a time. `x` is the tensor as it is padded so far.
        (before, after) = pads[axis]
        inner = range(x.shape[axis])
        parts = [x]
        if before:
            parts.insert(0, part(x, axis, inner[skipped:][:before][::-1]))
        if after:
            parts.append(part(x, axis, inner[::-1][skipped:][:after]))
        shape = (*padded[: axis + 1], *x.shape[axis + 1 :])
        x = target if axis == axes[-1] else context.new_tensor(target.name, shape, dtype)
        context.add(
            concat_layer([piece.shape for piece in parts], axis, shape, itemsize), parts, [x]
        )


def broadcast_to(context: Context) -> None:
    """Lower BROADCAST_TO: only the output's static shape matters."""
    context.check_arity(2)
    shape = context.output().shape
    try:
        add_copy(context, shape, broadcast_strides(context.input().shape, shape))
    except ValueError as error:
        raise CannotLower(str(error)) from None


def fill(context: Context) -> None:
    """Lower FILL, which repeats its second input; only the output's static shape matters."""
    context.check_arity(2)
    context.check_shapes(prod(context.input(1).shape) == 1)
    # A stride of 0 reads the same element again and again.
    add_copy(context, (prod(context.output().shape),), (0,), data=1)


def zeros_like(context: Context) -> None:
    """Lower ZEROS_LIKE of floats. It reads nothing, so its input need not be computed."""
    context.check_arity(1)
    dtype = require_type(context.output(), DType.FLOAT32)
    zero = context.new_tensor("zero", (1,), dtype, np.zeros(1, np.float32))
    from_zero = replace(context, operator=replace(context.operator, inputs=[zero]))
    add_copy(from_zero, (prod(context.output().shape),), (0,))


def lower_space_depth_operator(context: Context) -> None:
    """Lower SPACE_TO_DEPTH and DEPTH_TO_SPACE, which both swap two of six axes."""
    context.check_arity(1)
    require_type(context.input(), DType.FLOAT32, *INTEGERS)
    (batch, height, width, depth) = as_nhwc(context.input())
    block = context.options.block_size
    if block < 1:
        raise CannotLower(f"blocks of {block} are invalid")
    if context.operator.name == "SPACE_TO_DEPTH":
        split = (batch, height // block, block, width // block, block, depth)
        result = (batch, height // block, width // block, depth * block**2)
    else:
        split = (batch, height, width, block, block, depth // block**2)
        result = (batch, height * block, width * block, depth // block**2)
    is_divisible = prod(split) == prod(context.input().shape)
    context.check_shapes(is_divisible and result == context.output().shape)
    order = (0, 1, 3, 2, 4, 5)
    add_copy(context, permute_axes(split, order), permute_axes(contiguous(split), order))
