"""Writes the kernels of operations on two tensors of float32."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.float_functions import apply, bound
from tinymlaas.compiler.kernels.common.float_printers import HELIUM_VECTORS, PLAIN_C
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.float32 import BinaryF32Layer
from tinymlaas.compiler.strides import merge

_MIN_VECTOR_ROW = 8  # elements


def binary_f32(layer: BinaryF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel of `layer`; Helium works along its last axis, but cannot divide."""
    counts, steps = merge(layer.shape, *layer.strides)
    simple = layer.kind in ("add", "sub", "mul")
    term = apply(layer.kind, "a", "b")
    vectors = context.traits.helium and (simple or context.traits.for_speed)
    vectors &= HELIUM_VECTORS.knows(term)
    vectors &= sum(counts[-1:]) >= _MIN_VECTOR_ROW and all(step[-1] in (0, 1) for step in steps)
    code = render_kernel(
        "elementwise/binary_f32.c.j2",
        layer,
        prefix,
        in_place=True,
        plain=PLAIN_C.print_c(bound(term, layer.bounds), "float"),
        vectors=vectors and HELIUM_VECTORS.print_c(term, "float32x4_t"),
    )
    return replace(code, includes=HELIUM) if vectors else code
