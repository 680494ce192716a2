"""The fast kernel of RESIZE_BILINEAR of int8."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import BilinearLayer

_UNROLLS = (4, 3, 5, 2, 1)
_LANES = 4  # of Helium


def bilinear(layer: BilinearLayer, function: str, context: KernelContext) -> KernelCode:
    """Return a kernel that interpolates several channels of a pixel at a time."""
    depth = layer.input_shape[3]
    vectors = context.isa.family is Family.MVE and depth >= _LANES
    unroll = next(n for n in _UNROLLS if depth % n == 0)
    code = render_kernel("resize/bilinear_s8.c.j2", layer, function, vectors=vectors, unroll=unroll)
    return replace(code, includes=HELIUM) if vectors else code
