"""Lookup tables of int8."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import LutLayer
from tinymlaas.compiler.packers.fields import pack_is_identity


def table_s8(layer: LutLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return a generic kernel that replaces each int8 element by its entry in a lookup table."""
    code = render_kernel(
        "activation/table_s8.c.j2", layer, prefix, in_place=True, updatable=context.updatable
    )
    return skip_if_identity(code, layer, context)


def skip_if_identity(code: KernelCode, layer: LutLayer, context: KernelContext) -> KernelCode:
    """Add a run-time shortcut to a lookup kernel, for a table that maps each value to itself.

    Only updatable modules get it. Other modules drop such a table at compile time, but an updatable
    module must keep the step for later weights.
    """
    if not context.updatable:
        return code
    (flag,) = packed_constants(code.function, pack_is_identity, layer, context)
    skip = (
        f"  if (*{flag.name}) {{\n"
        f"    if (out != in) memmove(out, in, {layer.size}u);\n"
        "    return;\n  }\n"
    )
    body = replace(code.body, statements=skip + code.body.statements)
    return replace(code, body=body, constants=(*code.constants, flag))
