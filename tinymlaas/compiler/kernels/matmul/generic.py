"""BATCH_MATMUL as plain loops; with an FPU, a tile of results stays in registers."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import short_factor
from tinymlaas.compiler.kernels.common.pack import unroll_factor
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.matmul import MatMulF32Layer, MatMulLayer
from tinymlaas.contract.tensors import DType


def matmul(layer: MatMulLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the generic BATCH_MATMUL kernel, for int8, int16 or float32."""
    # A few long dot products add their partial sums in a tree, which loses less precision.
    if isinstance(layer, MatMulF32Layer) and layer.pairwise:
        return render_kernel("matmul/pairwise_f32.c.j2", layer, prefix)
    # The most rows and columns of a tile.
    max_side = (
        4
        if layer.dtype is DType.FLOAT32 and context.traits.tiled and not context.traits.soft_float
        else 1
    )
    tile = unroll_factor(layer.rows, max_side), unroll_factor(layer.columns, max_side)
    vectors = context.traits.helium and max_side > 1 and layer.columns >= 4
    if vectors:
        # With Helium, a tile has up to six rows, each one vector of four columns.
        tile = unroll_factor(layer.rows, 6), 4
    # A product of int16 is rescaled with a multiplier of 15 bits, its "short" factor.
    multiplier_and_shift, constants = (
        short_factor(layer, prefix, context) if layer.dtype is DType.INT16 else ((), ())
    )
    code = render_kernel(
        "matmul/matmul.c.j2", layer, prefix, tile=tile, short=multiplier_and_shift, vectors=vectors
    )
    return replace(code, constants=constants)
