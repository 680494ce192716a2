"""Chooses how a tree ensemble is represented in C, and writes its kernel.

* `tree_table` is small and fast. It may round a forest's votes, which a note then says.
* `packed_trees` is a bit stream: exact and smaller still, but many times slower. It is used for the
  objective ``flash``, and when the table would be too large.
* `tree_block` is the table of an updatable module, whose code takes any trees that fit.

A *vote* is the weight that a leaf adds to a score.
"""

from __future__ import annotations

from math import ceil

from tinymlaas.compiler.board_memory import has_room
from tinymlaas.compiler.kernels.classical import packed_trees, tree_block, tree_table
from tinymlaas.compiler.kernels.classical.tree_form import TreeCode
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.layers.classical import TreesLayer

_FLASH_SHARE = 0.5
"""The share of the board's flash that the table may take. The rest is left to the firmware."""
_ROUNDED = (
    "the trees' votes are rounded to 16 bits, so a probability is off by up to {:.1e}, and a class "
    "that close to the best may win. To keep the votes exact, give --option specialise=off"
)


def tree_ensemble_kernel(layer: TreesLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel of `layer`, in the form that suits the core and the objective."""
    if context.updatable:
        return tree_block.kernel(unmasked(layer), prefix, context)
    form = _choose_representation(layer, context.traits)
    is_far = bool(context.traits.flash)
    values = {"name": prefix, "layer": layer, "ensemble": layer.ensemble, **form.values}
    return KernelCode(
        prefix,
        render_body(form.template, **values),
        tuple(
            Constant(
                f"{prefix}_{key}",
                data,
                is_far,
                # A row of two words, such as a threshold and its link, is loaded at once.
                paired=data.shape[1:] == (2,) and data.itemsize == 4,
            )
            for key, data in form.arrays.items()
        ),
        scratch_bytes=form.scratch_bytes,
        # A classifier outputs its class as an int64.
        alignment=8 if layer.labelled else 4,
        library=("nn_trees.h",),
        code_bytes=form.code_bytes,
        notes=(_ROUNDED.format(form.rounding_error),) if form.rounding_error else (),
    )


def _choose_representation(layer: TreesLayer, traits: CoreTraits) -> TreeCode:
    """Return the table if it fits the board, and otherwise the bit stream."""
    # `tiled` is off if the objective is flash. A `small` core has 16-bit pointers.
    if traits.tiled:
        table = tree_table.build_ensemble_table(layer, traits)
        largest = max(array.nbytes for array in table.arrays.values())
        addressable = not traits.small or largest <= packed_trees.MAX_SMALL_ARRAY
        if addressable and has_room(traits.memory, flash=ceil(table.nbytes / _FLASH_SHARE)):
            return table
    return packed_trees.build_packed_ensemble(layer, traits)
