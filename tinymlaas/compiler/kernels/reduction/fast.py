"""The fast kernel of MEAN and SUM of int8 and int16."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers import ReduceLayer
from tinymlaas.contract.tensors import DType


def reduce(layer: ReduceLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel for the core's family of instructions."""
    family = context.isa.family
    if family is Family.DSP and not context.switches.for_speed:
        family = Family.PLAIN  # whose code is shorter
    code = render_kernel("reduction/fast_reduce.c.j2", layer, function, family=family)
    if family is Family.PLAIN:
        return code
    pairs = dsp_snippets() if family is Family.DSP else ()
    saturation = requant.int16_snippets() if layer.dtype is DType.INT16 else ()
    rescaling = (*requant.snippets(True, context.isa), *saturation)
    code = replace(code, snippets=(*pairs, *rescaling, *code.snippets))
    return replace(code, includes=requant.HELIUM) if family is Family.MVE else code
