"""Strides of tensors, and nested loops over them with as few dimensions as possible."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

Shape = tuple[int, ...]


def contiguous(shape: Sequence[int]) -> Shape:
    """Return the element strides of a row-major tensor."""
    return tuple(prod(shape[axis + 1 :]) for axis in range(len(shape)))


def permute_axes(items: Sequence[int], order: Shape) -> Shape:
    """Return `items`, one for each axis of a value, in `order`."""
    return tuple(items[axis] for axis in order)


def slice_layout(shape: Shape, ranges: Sequence[range]) -> tuple[Shape, Shape, int]:
    """Return counts, strides and first element of the part of a tensor that `ranges` select."""
    axes = list(zip(ranges, contiguous(shape), strict=True))
    strides = tuple(selection.step * stride for selection, stride in axes)
    return (
        tuple(map(len, ranges)),
        strides,
        sum(selection.start * stride for selection, stride in axes),
    )


def broadcast_strides(shape: Sequence[int], target: Sequence[int]) -> Shape:
    """Return the strides that read a tensor of `shape` as one of `target`: 0 where it repeats.

    Raises:
        ValueError: `shape` does not broadcast to `target`.
    """
    padded = (1,) * (len(target) - len(shape)) + tuple(shape)
    if len(padded) != len(target) or any(
        p not in (1, t) for p, t in zip(padded, target, strict=True)
    ):
        raise ValueError(f"shape {tuple(shape)} cannot be broadcast to {tuple(target)}")
    steps = contiguous(padded)
    return tuple(0 if p == 1 else s for p, s in zip(padded, steps, strict=True))


def merge(counts: Sequence[int], *strides: Sequence[int]) -> tuple[Shape, list[Shape]]:
    """Simplify nested loops: drop those of length 1, and merge neighbours where `strides` allow."""
    # Each loop is (count, a stride for each tensor). It merges into the loop around it if, for
    # every tensor, the outer stride is the inner one times the inner count.
    dims: list[tuple[int, ...]] = []
    for dim in zip(counts, *strides, strict=True):
        if dim[0] == 1:
            continue
        if dims and all(dims[-1][k] == dim[0] * dim[k] for k in range(1, len(dim))):
            dims[-1] = (dims[-1][0] * dim[0], *dim[1:])
        else:
            dims.append(dim)
    columns = [tuple(dim[k] for dim in dims) for k in range(len(strides) + 1)]
    return columns[0], columns[1:]


def index(strides: Sequence[int], offset: int = 0, name: str = "i") -> str:
    """Return an element's index as a C expression over the loop variables ``<name>0 …``."""
    terms = [f"{name}{d} * {s}" if s != 1 else f"{name}{d}" for d, s in enumerate(strides) if s]
    return " + ".join([str(offset), *terms] if offset or not terms else terms)


def reduction(
    kept_axes: Sequence[Shape], reduced: Sequence[Shape]
) -> tuple[Shape, Shape, str, int]:
    """Return the loop nest of a reduction over axes given as (count, stride).

    The results are the outer counts, the inner counts, the C index expression, and the number of
    terms in each sum.
    """
    outer, (steps,) = merge([n for n, _ in kept_axes], [s for _, s in kept_axes])
    inner, (within,) = merge([n for n, _ in reduced], [s for _, s in reduced])
    return outer, inner, f"{index(steps)} + {index(within, name='j')}", prod(inner)
