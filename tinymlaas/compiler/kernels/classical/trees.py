"""Chooses how a tree ensemble is represented in C, and writes its kernel.

Both representations add the leaf values in tree order, so their results are bit-identical.

* `inlined_trees` writes each tree as nested ``if`` statements, which is faster.
* `packed_trees` stores the trees as a bit stream, which is smaller. It is used for the objective
  ``flash``, and when the inlined trees would be too large.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.classical import inlined_trees, packed_trees
from tinymlaas.compiler.kernels.classical.tree_form import Form
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.templates import body
from tinymlaas.compiler.kernels.product.float32 import Machine
from tinymlaas.compiler.layers.classical import TreesLayer

_FLASH_SHARE = 0.5
"""The share of the board's flash that inlined trees may take. The rest is left to the firmware."""


def trees(layer: TreesLayer, prefix: str, machine: Machine) -> KernelCode:
    """Return the kernel of `layer`, in the form that suits `machine` and its objective."""
    form, far = _chosen(layer, machine), bool(machine.flash)
    values = {"name": prefix, "layer": layer, "ensemble": layer.ensemble, **form.values}
    return KernelCode(
        prefix,
        body(f"classical/{form.template}", **values),
        tuple(Constant(f"{prefix}_{key}", data, far) for key, data in form.arrays.items()),
        scratch_bytes=form.scratch_bytes,
        alignment=8 if layer.labelled else 4,
        library=("nn_trees.h",),
        code_bytes=form.code_bytes,
    )


def _chosen(layer: TreesLayer, machine: Machine) -> Form:
    fast = inlined_trees.form(layer, machine) if machine.tiled else None
    if fast and (machine.flash_bytes is None or fast.nbytes <= _FLASH_SHARE * machine.flash_bytes):
        return fast
    return packed_trees.form(layer, machine)
