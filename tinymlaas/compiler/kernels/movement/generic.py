"""The generic kernels that copy a tensor, or assign to a part of it."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import ReshapeLayer, ScatterLayer
from tinymlaas.compiler.layers.indexing import ScatterNdLayer


def copy(layer: ReshapeLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a reshape whose result could not share its input's bytes."""
    return KernelCode(function, body_of([f"memmove(out, in, {layer.nbytes}u);"]), in_place=True)


def scatter(layer: ScatterLayer, function: str, context: KernelContext) -> KernelCode:
    """Return an assignment to a constant slice. It may overwrite only its first input."""
    code = render_kernel("movement/scatter.c.j2", layer, function, in_place=True)
    return replace(code, preserved=(1,))


def scatter_nd(layer: ScatterNdLayer, function: str, context: KernelContext) -> KernelCode:
    """Return an assignment at computed indices. It may overwrite only its first input."""
    code = render_kernel("indexing/scatter_nd.c.j2", layer, function, in_place=True)
    return replace(code, preserved=(1, 2))
