"""The kernel of a layer that another compiler has compiled."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers import ExternalCallLayer


def call_external_function(
    layer: ExternalCallLayer, prefix: str, context: KernelContext
) -> KernelCode:
    """Return the call of a function that another compiler supplies."""
    arguments = ", ".join(
        f"({ctype} *){f'({pointer} + {offset}u)' if offset else pointer}"
        for ctype, pointer, offset in layer.arguments
    )
    return KernelCode(
        prefix,
        body_of([f"{layer.function}({arguments});"], layer.inputs, layer.outputs),
        scratch_bytes=layer.scratch_bytes,
        includes=("<math.h>",),
        snippets=tuple(Snippet(name, text) for name, text in layer.definitions),
        alignment=layer.alignment,
        in_place=True,
        preserved=layer.preserved,
    )
