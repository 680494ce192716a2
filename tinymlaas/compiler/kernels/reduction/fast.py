"""The fast kernel of MEAN and SUM of int8."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import ReduceLayer


def reduce(layer: ReduceLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel for the core's family of instructions."""
    family = context.isa.family
    if family is Family.DSP and not context.switches.for_speed:
        family = Family.PLAIN  # whose code is shorter
    code = render_kernel("reduction/fast_reduce_s8.c.j2", layer, function, family=family)
    if family is Family.PLAIN:
        return code
    pairs = dsp_snippets() if family is Family.DSP else ()
    code = replace(code, snippets=(*pairs, *requant.snippets(True, context.isa), *code.snippets))
    return replace(code, includes=requant.HELIUM) if family is Family.MVE else code
