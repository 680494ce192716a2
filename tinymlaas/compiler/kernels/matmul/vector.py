"""The SIMD kernel of an int8 BATCH_MATMUL, with a column of the result in each lane.

The first matrix goes to scratch as int16, less its zero point. The second stays int8, and a *panel*
of its columns at a time is put in the order of a convolution's weights. Its zero point z is made up
for in each row's first sum, since Σ x × (w − z) = Σ x × w − z × Σ x.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import (
    LEFT_OUT_BY_UPDATABLE,
    UNSUITED_SCALES,
    KernelContext,
)
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.matmul.specialised import MAX_INNER_DIM
from tinymlaas.compiler.layers.matmul import MatMulLayer

_TILE_ROWS = 4  # fewer would not repay the packing of a panel
_MAX_TILE_VECTORS = 2


def matmul(layer: MatMulLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel; None if the result has no whole tile, or its factor may be 0.5 or more."""
    vectors = simd_set_of(context)
    has_tile = layer.rows >= _TILE_ROWS and 1 < vectors.lanes <= layer.columns
    if not has_tile or layer.depth > MAX_INNER_DIM:
        return None
    if context.updatable:
        return context.decline(LEFT_OUT_BY_UPDATABLE)
    if layer.factor[1] >= 0:
        return context.decline(UNSUITED_SCALES)
    width = round_up(layer.depth, 2)
    panel_columns = min(layer.columns // vectors.lanes, _MAX_TILE_VECTORS) * vectors.lanes
    body = render_body(
        "matmul/vector_s8.c.j2",
        name=function,
        layer=layer,
        lanes=vectors.lanes,
        tile=(_TILE_ROWS, panel_columns),
        width=width,
    )
    scratch_bytes = layer.rows * (4 + 2 * width) + panel_columns * width
    return KernelCode(function, body, scratch_bytes=scratch_bytes, library=vectors.library)
