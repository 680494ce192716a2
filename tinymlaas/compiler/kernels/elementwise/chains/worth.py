"""Decides where one kernel for a chain of element-wise layers beats one for each layer."""

from __future__ import annotations

from math import inf, prod

from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.elementwise.chains import helium, writers
from tinymlaas.compiler.kernels.elementwise.chains.formula import UnsuitedChain, build_formula
from tinymlaas.compiler.kernels.elementwise.chains.tables import Tables
from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer, LutLayer
from tinymlaas.compiler.layers.element_chains import ElementChainLayer, Link, Scalar
from tinymlaas.compiler.strides import contiguous
from tinymlaas.contract.tensors import DType

MIN_SIZE = 128
"""The fewest elements of a chain. Smaller layers share their generic kernels' code and tables."""
# The cycles in which Helium's own kernels of int8 compute `helium.LANES` elements: those of a
# lookup table, of a weighted sum, and of a product with an operand that repeats.
_HELIUM_TABLE_CYCLES = 8
_HELIUM_SUM_CYCLES = 14
_HELIUM_LINES_CYCLES = 19


def is_wanted(context: KernelContext) -> bool:
    """Return whether a module may have chains.

    An updatable module must keep the steps that earlier releases gave it, and a stepwise one shows
    the result of each.
    """
    switches = context.switches
    allowed = switches.is_on("specialise") and switches.is_on("activation-fusion")
    same_steps = switches.stepwise or not switches.allows_chain_kernels
    suits_core = context.isa.long_multiply and not (
        context.core.small or context.target.core.hosted
    )
    return switches.objective == "latency" and allowed and suits_core and not same_steps


def is_faster(context: KernelContext, chain: ElementChainLayer) -> bool:
    """Return whether the core's best kind of kernel takes `chain`, and beats those of its links."""
    if prod(chain.shape) < MIN_SIZE:
        return False
    if chain.dtype is DType.INT8 and not _may_beat_int8_kernels(context, chain):
        return False
    has_helium = context.isa.family is Family.MVE
    write = writers.vector_kernel if has_helium or context.isa.pie else writers.scalar_kernel
    if write(chain, "probe", context.with_no_reasons()) is None:
        return False
    # Helium loads and stores while it computes, so a chain gains little, and may lack registers.
    apart = (_count_helium_cycles_alone(chain, link) for link in chain.links)
    return not has_helium or _count_helium_cycles(chain) <= sum(apart)


def _may_beat_int8_kernels(context: KernelContext, chain: ElementChainLayer) -> bool:
    """Return False where the links' own kernels were measured to be faster, or are shared."""
    isa = context.isa
    # The vector units have no chains of int8, and C takes two to four times as long as their links.
    if isa.has_vector_unit or not context.switches.for_speed:
        return False
    if isa.dual_issue:  # two rescalings leave no registers for a second element
        return sum(not isinstance(link.layer, LutLayer) for link in chain.links) <= 1
    # Without a rounding multiplication, the lines of a broadcast win unless a residual sum follows.
    whole_inputs = chain.strides.count(contiguous(chain.shape))
    return isa.family is not Family.PLAIN or whole_inputs >= min(2, len(chain.strides))


def _count_helium_cycles(chain: ElementChainLayer) -> float:
    """Return the cycles of `helium.LANES` elements."""
    try:
        return helium.write_loop(build_formula(chain), chain.dtype, Tables("probe")).cycles
    except UnsuitedChain:
        return inf


def _count_helium_cycles_alone(chain: ElementChainLayer, link: Link) -> float:
    """Return the same for the best kernel of one link."""
    inputs = [x for x in link.operands if not isinstance(x, Scalar)]
    if chain.dtype is DType.INT8:
        if isinstance(link.layer, LutLayer) or len(inputs) == 1:
            return _HELIUM_TABLE_CYCLES
        if isinstance(link.layer, AddLayer | ElementwiseLayer) and link.layer.kind != "mul":
            return _HELIUM_SUM_CYCLES
    operands = tuple(x if isinstance(x, Scalar) else inputs.index(x) for x in link.operands)
    shape = (prod(chain.shape),)
    strides = ((1,),) * len(inputs)
    alone = ElementChainLayer(shape, strides, (Link(link.layer, operands),), chain.dtype)
    dense = contiguous(chain.shape)
    is_broadcast = any(x < len(chain.strides) and chain.strides[x] != dense for x in inputs)
    has_lines = chain.dtype is DType.INT8 and is_broadcast
    return _HELIUM_LINES_CYCLES if has_lines else _count_helium_cycles(alone)
