"""Lowers SPACE_TO_BATCH_ND and BATCH_TO_SPACE_ND where they are not part of a
dilated convolution.
"""

from __future__ import annotations

from math import prod
from operator import mul

from tinymlaas.compiler.layers import MoveLayer, Region
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_type
from tinymlaas.compiler.strides import contiguous
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor


def lower_space_batch_operator(context: Context) -> None:
    """Lower SPACE_TO_BATCH_ND or BATCH_TO_SPACE_ND to a strided copy and a pad or crop."""
    context.check_arity(3)
    to_batch = context.operator.name == "SPACE_TO_BATCH_ND"
    # The two operators are inverses: `space` is the input of one and the output of the other.
    space, batch = (context.input(), context.output())[:: 1 if to_batch else -1]
    dtype = require_type(batch, require_type(space, *DType))
    blocks = context.const_ints(1, "block shape")
    margins = context.const_ints(2, "margins")
    if len(margins) != 2 * len(blocks) or min(blocks) < 1 or min(margins) < 0:
        raise CannotLower(f"blocks {list(blocks)} with margins {list(margins)} are invalid")
    # `margins` are the padding or crops: before and after, for each spatial axis.
    images, *sides, depth = space.shape
    sides = [sum(lengths) for lengths in zip(margins[::2], sides, margins[1::2], strict=True)]
    block_counts = [side // block for side, block in zip(sides, blocks, strict=True)]
    divisible = list(map(mul, block_counts, blocks)) == sides
    context.check_shapes(divisible and batch.shape == (images * prod(blocks), *block_counts, depth))
    padded = (images, *sides, depth)
    image_stride, *side_strides, _ = padded_strides = contiguous(padded)
    # These loops visit the padded images in the order of the batched tensor's elements.
    counts = (*blocks, images, *block_counts, depth)
    strides = (*side_strides, image_stride, *map(mul, side_strides, blocks), 1)
    # Where the first element of `space` lies in the padded images.
    start = sum(map(mul, side_strides, margins[::2]))
    space_strides = contiguous(space.shape)
    (source, *_) = context.operator.inputs
    (target,) = context.operator.outputs
    padded_tensor = source if to_batch else target
    if any(margins):
        padded_tensor = context.new_tensor(space.name, padded, dtype)

    def move(old: Tensor, new: Tensor, size: int, region: Region, fill: int | None = None) -> None:
        # Without margins, the pad or crop has nothing to do.
        if old != new:
            context.add(MoveLayer(size, dtype.itemsize, (region,), fill), (old,), (new,))

    if to_batch:
        # Pad with the zero point, as an unsigned bit pattern, and then reorder into the batch.
        zero = batch.affine.zero_point % (1 << 8 * dtype.itemsize) if batch.affine else 0
        move(
            source,
            padded_tensor,
            prod(padded),
            Region(0, space.shape, space_strides, padded_strides, 0, start),
            zero,
        )
        move(padded_tensor, target, prod(padded), Region(0, counts, strides, contiguous(counts)))
    else:
        # Reorder the batch into padded images, and then crop them.
        move(source, padded_tensor, prod(padded), Region(0, counts, contiguous(counts), strides))
        move(
            padded_tensor,
            target,
            prod(space.shape),
            Region(0, space.shape, padded_strides, space_strides, start),
        )
