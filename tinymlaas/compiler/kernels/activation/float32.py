"""Writes the kernels of float32 activation functions."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common import curves
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.float32 import UNBOUNDED, ActivationF32Layer

_MIN_VECTOR_SIZE = 8  # elements
# The activations that have a loop for Helium, Arm's vector extension. The second list applies if
# the module may spend flash on speed.
_VECTOR_KINDS = ("abs", "clamp")
_FAST_VECTOR_KINDS = (*_VECTOR_KINDS, "affine", "hard_swish", "leaky_relu", "neg", "square")


def activation_f32(layer: ActivationF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the C of a float activation: its own loop, or a call of a shared function."""
    # Only the kinds in `curves.KINDS` have a shared function, and it does not clamp its results.
    if layer.kind not in curves.KINDS or layer.bounds != UNBOUNDED:
        kinds = _FAST_VECTOR_KINDS if context.traits.for_speed else _VECTOR_KINDS
        vectors = context.traits.helium and layer.kind in kinds and layer.size >= _MIN_VECTOR_SIZE
        template = "activation/activation_f32.c.j2"
        code = render_kernel(template, layer, prefix, in_place=True, vectors=vectors)
        return replace(code, includes=HELIUM) if vectors else code
    curve = curves.curve_snippet(layer.kind, helium=context.traits.helium)
    call = body_of([f"{curve.name}((const float *)in, (float *)out, {layer.size});"])
    library = curves.activation_headers(helium=context.traits.helium)
    return KernelCode(prefix, call, snippets=(curve,), in_place=True, library=library)
