"""AVERAGE_POOL_2D and MAX_POOL_2D for every core, with the window as a constant.

The average rounds halves away from zero, as TFLM does: (sum ± count / 2) / count, truncated.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import prod

from tinymlaas.compiler.kernels.common.any_weights import with_clamp_pass
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import PoolLayer
from tinymlaas.compiler.packers.fields import pack_scalars


def pool(layer: PoolLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the specialised int8 pooling kernel; None if a window lies wholly in the padding."""
    if has_empty_windows(layer):
        return None
    write = partial(render_kernel, "pooling/pool_s8.c.j2", name=function)
    return with_any_bounds(write, layer, context)


def with_any_bounds(
    write: Callable[[PoolLayer], KernelCode | None],
    layer: PoolLayer,
    context: KernelContext,
    *,
    portable: bool = False,
) -> KernelCode | None:
    """Return a pool's kernel. In an updatable module its activation, which is rare, runs apart.

    If `portable`, that pass is plain C on every core.
    """
    if not context.updatable:
        return write(layer)
    if (code := write(replace(layer, activation_min=-128, activation_max=127))) is None:
        return None
    paths = "activation_min", "activation_max"
    (bounds,) = packed_constants(
        code.function, pack_scalars, layer, context, paths=paths, dtype="int32"
    )
    # The kernel's own constants are `fixed`: they depend on its shapes, so no update changes them.
    code = replace(code, constants=(*(replace(c, fixed=True) for c in code.constants), bounds))
    family = Family.PLAIN if portable else context.isa.family
    return with_clamp_pass(code, family, prod(layer.output_shape), bounds.name)


def has_empty_windows(layer: PoolLayer) -> bool:
    """Return whether a window lies wholly in the padding."""
    _, height, width, _ = layer.input_shape
    _, out_height, out_width, _ = layer.output_shape
    top, left = layer.padding[:2]
    last_top = (out_height - 1) * layer.stride[0] - top
    last_left = (out_width - 1) * layer.stride[1] - left
    return (
        top >= layer.window[0]
        or left >= layer.window[1]
        or last_top >= height
        or last_left >= width
    )
