"""The fast kernel of int8 lookup tables."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.activation.table import skip_if_identity
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import LutLayer
from tinymlaas.compiler.packers.int8_elements import pack_table_by_byte


def look_up(layer: LutLayer, function: str, context: KernelContext) -> KernelCode:
    """Return a kernel that indexes its table by unsigned bytes."""
    table = packed_constants(function, pack_table_by_byte, layer, context)
    code = render_kernel(
        "activation/fast_table_s8.c.j2", layer, function, in_place=True, isa=context.isa
    )
    code = skip_if_identity(replace(code, constants=table), layer, context)
    return replace(code, includes=HELIUM) if context.isa.family is Family.MVE else code
