"""Writes the vector kernel for products of two computed float matrices, as in attention."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.simd_float.formula import Activation
from tinymlaas.compiler.kernels.simd_float.functions import (
    MIN_THREAD_SHARES,
    THREAD_SHARE_MACS,
    make_kernel,
)
from tinymlaas.compiler.kernels.simd_float.movement import render_copy
from tinymlaas.compiler.kernels.simd_float.product import Product, choose_tile
from tinymlaas.compiler.layers.matmul import MatMulF32Layer

_BLOCK_FLOATS = 32 << 10  # of the first matrix, which stay in the second-level cache


def kernel(
    layer: MatMulF32Layer,
    function: str,
    context: KernelContext,
    activation: Activation | None = None,
) -> KernelCode:
    """Return a kernel that packs each second matrix into panels in scratch, and then multiplies."""
    vectors = simd_set_of(context)
    tile = choose_tile(vectors, layer.rows, layer.columns)
    row_step, depth_step = layer.steps(0)
    product = Product(
        tile=tile,
        rows=((layer.rows, row_step),),
        taps=((layer.depth, depth_step),),
        columns=layer.columns,
        result_step=layer.columns,
    ).with_wide_tile(vectors)
    multiply = product.render(vectors)
    panels, rest = divmod(layer.columns, tile.columns)
    column_step, tap_step = layer.steps(1)
    reads = (tile.columns * column_step, tap_step, column_step)
    writes = (tile.columns * layer.depth, tile.columns, 1)
    counts = [(panels, layer.depth, tile.columns), (1, layer.depth, rest)]
    packers = [render_copy(vectors, x, reads, writes) if all(x) else None for x in counts]
    macs = layer.rows * layer.columns * layer.depth
    is_shared = macs >= MIN_THREAD_SHARES * THREAD_SHARE_MACS
    block_count = max(layer.rows * layer.depth // _BLOCK_FLOATS, MIN_THREAD_SHARES * is_shared, 1)
    block_count, block_rows = product.split_rows(block_count)
    body = render_body(
        "simd_float/matmul.c.j2",
        layer=layer,
        panel_columns=tile.columns,
        packers=[packer and packer.name for packer in packers],
        multiply=multiply.fastest,
        block_rows=block_rows,
        block_count=block_count,
        is_shared=is_shared,
        activation=activation,
    )
    snippets = [multiply, *packers, activation.snippet if activation else None]
    scratch_floats = round_up(layer.columns, tile.columns) * layer.depth
    return make_kernel(function, body, vectors, snippets, scratch_floats=scratch_floats)
