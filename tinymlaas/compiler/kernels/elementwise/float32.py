"""Writes the kernels of operations on two tensors of float32."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.float32 import BinaryF32Layer
from tinymlaas.compiler.strides import merge

_MIN_VECTOR_ROW = 8  # elements


def binary_f32(layer: BinaryF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel of `layer`; Helium works along its last axis, but cannot divide."""
    counts, steps = merge(layer.shape, *layer.strides)
    simple = layer.kind in ("add", "sub", "mul")
    vectors = context.traits.helium and (simple or context.traits.for_speed) and layer.kind != "div"
    vectors &= sum(counts[-1:]) >= _MIN_VECTOR_ROW and all(step[-1] in (0, 1) for step in steps)
    code = render_kernel(
        "elementwise/binary_f32.c.j2", layer, prefix, in_place=True, vectors=vectors
    )
    return replace(code, includes=HELIUM) if vectors else code
