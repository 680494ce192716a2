"""Writes the kernels of float32 activation functions."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common import curves
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.float_functions import apply, bound
from tinymlaas.compiler.kernels.common.float_printers import (
    HELIUM_VECTORS,
    PLAIN_C,
    find_plain_header,
)
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.float32 import UNBOUNDED, ActivationF32Layer

_MIN_VECTOR_SIZE = 8  # elements
# Other functions get a loop for Helium only if the module may spend flash on speed.
_SHORT_KINDS = ("abs", "clamp")


def activation_f32(layer: ActivationF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the C of a float activation: its own loop, or a call of a shared function."""
    # Only the kinds in `curves.KINDS` have a shared function, and it does not clamp its results.
    if layer.kind not in curves.KINDS or layer.bounds != UNBOUNDED:
        return _write_own_loop(layer, prefix, context)
    curve = curves.curve_snippet(layer.kind, helium=context.traits.helium)
    call = body_of([f"{curve.name}((const float *)in, (float *)out, {layer.size});"])
    library = curves.activation_headers(helium=context.traits.helium)
    return KernelCode(prefix, call, snippets=(curve,), in_place=True, library=library)


def _write_own_loop(layer: ActivationF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    term = apply(layer.kind, "x", *layer.parameters)
    has_vectors = (
        context.traits.helium
        and (context.traits.for_speed or layer.kind in _SHORT_KINDS)
        and layer.size >= _MIN_VECTOR_SIZE
        and HELIUM_VECTORS.knows(term)
    )
    code = render_kernel(
        "activation/activation_f32.c.j2",
        layer,
        prefix,
        in_place=True,
        header=find_plain_header(term),
        plain=PLAIN_C.print_c(bound(term, layer.bounds), "float"),
        vectors=has_vectors and HELIUM_VECTORS.print_c(term, "float32x4_t"),
    )
    return replace(code, includes=HELIUM) if has_vectors else code
