"""Writes the kernels of float32 max and average pooling."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.float32 import PoolF32Layer

_MAX_UNROLLED_INPUTS = 8  # inputs in one turn of the loop over the channels
_MAX_ACCUMULATORS = 4


def pool_f32(layer: PoolF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return a pooling kernel. With an FPU it may unroll channels and small windows."""
    sides = zip(
        layer.input_shape[1:3], layer.output_shape[1:3], layer.window, layer.stride, strict=True
    )
    # Whether all windows lie within the image, so that none is cut short.
    inside = not any(layer.padding[:2]) and all(
        (results - 1) * stride + window <= size for size, results, window, stride in sides
    )
    small = layer.kind == "max" and prod(layer.window) <= _MAX_UNROLLED_INPUTS // 2
    # `vfp` is set on a core with Arm's FPU, if loops may be unrolled.
    unrolled = context.traits.vfp and small and inside
    # Lanes are the channels that are computed together. A `pairwise` average adds a long sum in a
    # tree, for precision, and takes one channel at a time.
    max_lanes = 1
    if unrolled:
        max_lanes = _MAX_UNROLLED_INPUTS // prod(layer.window)
    elif context.traits.vfp and layer.kind == "average" and not layer.pairwise:
        max_lanes = _MAX_ACCUMULATORS
    lanes = max(n for n in range(1, max_lanes + 1) if layer.input_shape[3] % n == 0)
    soft_float = context.traits.soft_float
    return render_kernel(
        "pooling/pool_f32.c.j2",
        layer,
        prefix,
        unrolled=unrolled,
        lanes=lanes,
        soft_float=soft_float,
    )
