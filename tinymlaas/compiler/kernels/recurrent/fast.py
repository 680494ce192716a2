"""The fast kernel of SVDF."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import SvdfLayer
from tinymlaas.compiler.packers.int8_elements import pack_svdf_sums


def svdf(layer: SvdfLayer, function: str, context: KernelContext) -> KernelCode:
    """Return a kernel that has the sizes of `layer` as constants."""
    vectors = context.isa.family is Family.MVE
    sums = packed_constants(function, pack_svdf_sums, layer, context)
    code = render_kernel("recurrent/fast_svdf.c.j2", layer, function, vectors=vectors)
    code = replace(code, constants=(*code.constants, *sums))
    return replace(code, includes=HELIUM) if vectors else code
