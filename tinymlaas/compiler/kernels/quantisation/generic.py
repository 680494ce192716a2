"""The generic kernel that converts integers from one scale to another."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import RequantizeLayer


def requantize(layer: RequantizeLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel, which works in place if both types have one size."""
    same_size = layer.source.itemsize == layer.target.itemsize
    return render_kernel("quantisation/requantize.c.j2", layer, function, in_place=same_size)
