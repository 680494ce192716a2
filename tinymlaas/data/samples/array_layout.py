"""Works out which axis of a user's array counts the samples, and how to order the others."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import permutations
from math import prod

from tinymlaas.models.arrays import Array

Shape = tuple[int, ...]

_MAX_PERMUTED_AXES = 6  # arrays with more axes longer than 1 are not tried in every order


@dataclass(frozen=True)
class ArrayLayout:
    """An array of `count` samples of shape `sample`; `order` brings it into the input's order.

    `order` is None if the elements are already in that order.
    """

    count: int
    sample: Shape
    order: Shape | None = None

    def to_input_shape(self, rows: Array, shape: Shape) -> Array:
        """Transpose and reshape the samples in `rows` to the model input's `shape`."""
        count = rows.size // max(prod(self.sample), 1) if rows.size else len(rows)
        rows = rows.reshape(count, *self.sample)
        if self.order is not None:
            rows = rows.transpose(0, *(axis + 1 for axis in self.order))
        return rows.reshape(count, *shape)


class LayoutMismatch(Exception):
    """A user's array does not fit the model's input; `order` is set if it is ambiguous."""

    def __init__(self, order: Shape | None = None) -> None:
        """Record one of the possible axis orders, if the array fits in several ways."""
        super().__init__()
        self.order = order


def layout_of(array: Shape, input_shape: Shape) -> ArrayLayout:
    """Return how an array of shape `array` holds samples for an input of `input_shape`.

    The first axis counts the samples; a single sample may have none. Axes of length 1 and joined
    neighbouring axes do not matter. Otherwise exactly one order of the axes must fit.

    Raises:
        LayoutMismatch: none fits, or more than one.
    """
    # Try the array as a batch, then as one sample, and then again without a leading axis of 1.
    while True:
        if array and prod(array[1:]) == prod(input_shape):
            return ArrayLayout(array[0], array[1:], _find_axis_order(array[1:], input_shape))
        if array and prod(array) == prod(input_shape):
            return ArrayLayout(1, array, _find_axis_order(array, input_shape))
        if len(array) < 2 or array[0] != 1:
            raise LayoutMismatch
        array = array[1:]


def _find_axis_order(sample: Shape, input_shape: Shape) -> Shape | None:
    """Return the order of a sample's axes for the `input_shape`; None if it is right already.

    Axes of length 1 are ignored, and are put first. Raises `LayoutMismatch` unless one order fits.
    """
    long_axes = [axis for axis, size in enumerate(sample) if size != 1]
    sizes = [sample[axis] for axis in long_axes]
    target = [size for size in input_shape if size != 1]
    if _is_merged_shape(sizes, target) or _is_merged_shape(target, sizes):
        return None
    if sorted(sizes) != sorted(target) or len(sizes) > _MAX_PERMUTED_AXES:
        raise LayoutMismatch
    fitting = [
        order for order in permutations(long_axes) if [sample[axis] for axis in order] == target
    ]
    unit_axes = tuple(axis for axis, size in enumerate(sample) if size == 1)
    orders = [(*unit_axes, *order) for order in fitting]
    if len(orders) != 1:
        raise LayoutMismatch(orders[0])
    return orders[0]


def _is_merged_shape(few: Sequence[int], many: Sequence[int]) -> bool:
    """Return whether the shape `few` results from merging adjacent axes of the shape `many`."""
    unmerged = list(many)
    for size in few:
        product = 1
        while unmerged and product < size:
            product *= unmerged.pop(0)
        if product != size:
            return False
    return not unmerged


def reorder_code(order: Shape) -> str:
    """Return the NumPy expression that brings an array `x` of samples into this order."""
    return f"x.transpose({', '.join(map(str, (0, *(axis + 1 for axis in order))))})"


def batch_slices(count: int, size: int) -> list[slice]:
    """Return slices over `count` samples of `size` elements, each of a few million elements."""
    step = max(1, (4 << 20) // max(size, 1))
    return [slice(start, min(start + step, count)) for start in range(0, count, step)]
