"""BATCH_MATMUL of int8 for Helium, without widening the operands.

Σ (x − zx)(y − zy) is Σ x y, less zy Σ x for the row and zx Σ (y − zy) for the column. Four columns
at a time go to scratch, and all rows are read where they lie.

Here zx and zy are the operands' zero points. The *depth* is the number of products in one sum.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.matmul import MatMulLayer

_COLUMNS = 4
_DEPTHS = range(8, 257)  # a row's products are unrolled
_ROWS = range(2, 1 << 16)  # one row would not repay the copy of the columns
_MAX_COLUMNS = 4095  # the offset of an instruction, and eight times it that of a gather
_RIGHT_SHIFTS = range(1, 23)  # so that the zero point, shifted left, fits beside a sum


def matmul(layer: MatMulLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel, or None if the specialised one suits the layer or the module better."""
    suits_sizes = layer.depth in _DEPTHS and layer.rows in _ROWS
    # The rows are read where they lie, so the first operand must not be transposed (`turned`).
    if not (suits_sizes and _COLUMNS <= layer.columns <= _MAX_COLUMNS) or layer.turned[0]:
        return None
    # `factor` is the output's multiplier and its shift, which is negative if it is to the right.
    if context.updatable or not context.switches.for_speed or -layer.factor[1] not in _RIGHT_SHIFTS:
        return None
    lanes = 16 if layer.depth >= 16 else 8
    width = round_up(layer.depth, lanes)
    # Four padded columns, and an int32 for each row.
    scratch = _COLUMNS * width + 4 * layer.rows
    if scratch > context.budget.max_bytes:
        return None
    code = render_kernel("matmul/fast_helium.c.j2", layer, function, lanes=lanes, width=width)
    return replace(code, includes=HELIUM, snippets=(types_snippet(),), scratch_bytes=scratch)
