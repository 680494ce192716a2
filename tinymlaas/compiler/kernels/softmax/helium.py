"""SOFTMAX of float32 with Helium."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode, float_literal, library_call
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers.float32 import SoftmaxF32Layer

_MIN_ROW = 4  # elements
_CODE_BYTES = 500


def softmax(layer: SoftmaxF32Layer, prefix: str, context: KernelContext) -> KernelCode | None:
    """Return `layer` as calls of ``nn_softmax_mve_f32``; None if it does not suit that function."""
    allowed = context.traits.helium and context.traits.for_speed and context.traits.may_fuse
    if not allowed or layer.size < _MIN_ROW or layer.beta <= 0 or layer.pairwise:
        return None
    numbers = f"{layer.size}, {float_literal(layer.beta)}"
    body = [
        f"for (int32_t at = 0; at < {layer.rows * layer.size}; at += {layer.size})",
        f"  nn_softmax_mve_f32((const float *)in + at, (float *)out + at, {numbers});",
    ]
    code = library_call(prefix, "nn_softmax_mve_f32", body)
    return replace(code, in_place=True, code_bytes=_CODE_BYTES)
