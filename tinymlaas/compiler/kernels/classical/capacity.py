"""Chooses how much room an updatable module has for trees or support vectors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from tinymlaas.compiler.kernels.common.code import Constant
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.packers.registry import CannotPack, Packer
from tinymlaas.contract.errors import UnsupportedModel

_KIB = 1024
_MAX_CAPACITY = 16 << 20  # bytes


class Stored(NamedTuple):
    """A layer's packed constants, with room for a larger model.

    Attributes:
        constants: The layer's arrays.
        capacity: The bytes reserved for the array that may grow.
        note: Tells the user how much of the capacity is used.
    """

    constants: tuple[Constant, ...]
    capacity: int
    note: str


def pack_with_capacity(
    prefix: str,
    packer: Packer,
    layer: object,
    capacity: int | None,
    key: str,
    context: KernelContext,
    parameters: Callable[[int], Mapping[str, object]] = lambda _: {},
) -> Stored:
    """Pack `layer` with `packer`, and pad the array named `key` to `capacity` bytes.

    The default capacity is 1.5 times what the layer needs, rounded up to a whole KiB.
    `parameters(capacity)` returns the packer's other arguments.

    Raises:
        UnsupportedModel: the layer does not fit, or the capacity is beyond the limit.
    """
    if capacity and capacity > _MAX_CAPACITY:
        raise UnsupportedModel(
            f"--capacity is {capacity:,} B, and the limit is {_MAX_CAPACITY:,} B: choose less"
        )
    try:
        needed = packer(layer, capacity=None, **parameters(0))[key].nbytes
        capacity = capacity or -(-3 * needed // (2 * _KIB)) * _KIB
        constants = packed_constants(
            prefix, packer, layer, context, capacity=capacity, **parameters(capacity)
        )
    except CannotPack as error:
        raise UnsupportedModel(f"{error}: {error.remedy}") from error
    note = (
        f"the model's {key} take {needed:,} B, and those of later models may take {capacity:,} B; "
        "changing --capacity needs new firmware"
    )
    return Stored(constants, capacity, note)
