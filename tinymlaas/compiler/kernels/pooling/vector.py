"""SIMD kernels of int8 and float pools."""

from __future__ import annotations

from functools import partial
from math import gcd

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.pooling.specialised import has_empty_windows, with_any_bounds
from tinymlaas.compiler.layers import PoolLayer
from tinymlaas.compiler.layers.float32 import PoolF32Layer


def pool(
    layer: PoolLayer | PoolF32Layer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel; None if the channels are no multiple of 4, or a window is empty."""
    if isinstance(layer, PoolLayer):
        # If the module can take new weights, a second pass in plain C applies the activation.
        return with_any_bounds(partial(_write, function=function), layer, context, portable=True)
    return _write(layer, function)


def _write(layer: PoolLayer | PoolF32Layer, function: str) -> KernelCode | None:
    """Return the kernel with the pool's bounds as constants, or None if the layer is unsuited."""
    # The channels that are computed together: a power of two, up to 16, that divides them.
    width = gcd(layer.input_shape[3], 16)
    integer = isinstance(layer, PoolLayer)
    empty_windows = isinstance(layer, PoolLayer) and has_empty_windows(layer)
    if width < 4 or empty_windows:
        return None
    # A long average of floats adds its partial sums in a tree, which loses less precision.
    long_sum = isinstance(layer, PoolF32Layer) and layer.pairwise
    values = {"layer": layer, "width": width, "integer": integer, "long_sum": long_sum}
    library = ["nn_scalar.h" if integer else "nn_f32.h"]
    if long_sum:
        library.append("nn_pairwise.h")
    source = render_body("pooling/vector_pool.c.j2", name=function, **values)
    return KernelCode(function, source, library=tuple(library))
