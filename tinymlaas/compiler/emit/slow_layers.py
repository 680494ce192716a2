"""Says why a layer that is large enough for a fast kernel has a slower or a scalar one.

A module does not record why a kernel was declined. So the table of kernels is asked again, with a
*probe*: a context that has unlimited RAM, and collects the reasons of the kernels that decline.
Only the SIMD kernels of Linux and WebAssembly, which have no budget, leave their reason behind.

A kernel's *tier* is its class of speed. A *strip* is the few rows that a fused cascade of layers
computes at a time. PIE is the vector unit of the ESP32-S3 and P4, and MVE is Arm's Helium.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from tinymlaas.compiler.emit.source import ModuleSource
from tinymlaas.compiler.kernels.choice.conditions import has_soft_float_kernel
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import KERNELS, fast_kernel, find_kernel
from tinymlaas.compiler.kernels.choice.worth import (
    computes_much,
    is_worth_fast_kernel,
    small_layer_factor,
)
from tinymlaas.compiler.kernels.common.context import (
    LEFT_OUT_BY_UPDATABLE,
    NO_KERNEL,
    KernelContext,
)
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.vector_code import has_vector_code
from tinymlaas.compiler.kernels.convolution.esp_nn import has_esp_nn_call
from tinymlaas.compiler.kernels.convolution.grouped import count_groups
from tinymlaas.compiler.kernels.convolution.transposed import Transposed
from tinymlaas.compiler.kernels.product.float32 import sums_pairwise
from tinymlaas.compiler.layers import (
    Convolution,
    ConvolutionS16,
    DenseLayer,
    Layer,
)
from tinymlaas.compiler.layers.float32 import (
    SHORT_SUM,
    ConvF32Layer,
    FloatLayer,
    GroupedConvF32Layer,
)
from tinymlaas.compiler.layers.steps import Step
from tinymlaas.compiler.layers.strips import StripsLayer, num_rows, to_strip
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.switches import SMALL_KERNELS, Switches
from tinymlaas.contract.device import CapabilityClass, Mve

_FAST = (Tier.FAST, Tier.WINOGRAD)
_WEIGHTED = Convolution | ConvolutionS16 | DenseLayer | Transposed
_NO_RAM = "its scratch memory would take too much RAM"
_PAIRWISE = f"a filter has over {SHORT_SUM} weights of one sign, whose products are summed pairwise"


class _Kernel(NamedTuple):
    """The C `function` of a step. One call computes `part`: a strip of its layer, or all of it.

    `vector` says whether it has vector instructions.
    """

    function: str
    step: Step
    part: Layer
    tier: Tier | None
    vector: bool


def explain_slow_layers(
    module: ModuleSource, target: CapabilityClass, switches: Switches
) -> dict[str, str]:
    """Map the C function of each layer that got no fast kernel to the reason, in words.

    The result is empty if the options ask for no fast kernels. A layer is left out if the core has
    no fast kernel for its kind, and no vector unit either.
    """
    context = KernelContext(target, switches)
    if not KernelFamily.FAST.is_wanted(switches):
        return {}
    if KernelFamily.SIMD.runs_on(context):  # AVX2, NEON and the like come before fast kernels
        codes = (code for _, _, code in module.live_steps())
        return {code.function: code.why_scalar for code in codes if code.why_scalar}
    layers = [step.layer for step in module.program.steps]
    # As in the build, a layer counts as larger if it runs often, or if small layers dominate.
    size_factor = small_layer_factor(layers, context, switches.turns)
    isa = context.isa
    reasons: dict[str, str] = {}
    for kernel in _list_kernels(module):
        layer = kernel.step.layer
        reason = ""
        large = is_worth_fast_kernel(layer, context, size_factor)
        has_best_kernel = isa.has_vector_unit and kernel.vector  # nothing beats Espressif's PIE
        if large and isinstance(layer, _WEIGHTED) and not has_best_kernel:
            reason = _explain_weighted(kernel.part, context, fast=kernel.tier in _FAST)
        if _is_slowed_by_pairwise_sums(layer, context):
            reason = f"no fast kernel: {_PAIRWISE}"
        scalar = (isa.has_vector_unit or isa.family is Family.MVE) and not kernel.vector
        if scalar and not reason and computes_much(module.program, kernel.step):
            reason = f"no vector kernel: {_explain_scalar(kernel, context, large=large)}"
        if reason:
            reasons[kernel.function] = reason
    return reasons


def _list_kernels(module: ModuleSource) -> Iterator[_Kernel]:
    """Yield each kernel of the module, also those within strips; none that calls esp-nn."""
    for _, step, code in module.live_steps():
        cascade = step.layer
        if not isinstance(cascade, StripsLayer):
            if not has_esp_nn_call(code):
                yield _Kernel(code.function, step, cascade, code.tier, has_vector_code(code))
            continue
        for inner, function, tier in zip(
            cascade.steps, cascade.functions, cascade.tiers, strict=True
        ):
            part = inner.layer
            if isinstance(part, _WEIGHTED):
                height = num_rows(module.program.values[inner.outputs[0]])
                part = to_strip(part, cascade.rows, height)
            yield _Kernel(function, inner, part, tier, function in cascade.vectorised)


def _is_slowed_by_pairwise_sums(layer: Layer, context: KernelContext) -> bool:
    """Return whether a float layer has lost its tiles, or its sums in integers, to its weights."""
    if not isinstance(layer, ConvF32Layer | GroupedConvF32Layer) or not context.traits.tiled:
        return False
    return sums_pairwise(layer, context) and not has_soft_float_kernel(layer, context)


def _explain_scalar(kernel: _Kernel, context: KernelContext, *, large: bool) -> str:
    """Return why a layer is scalar code on a core that has a vector unit."""
    if isinstance(kernel.part, FloatLayer) and context.target.mve is not Mve.FLOAT:
        return "this core's vector unit has no floats"
    if isinstance(kernel.part, ConvF32Layer) and context.switches.fma is False:
        return "fma=off forbids it"
    families = [row.family for row in KERNELS.get(type(kernel.part), ())]
    if context.isa.p4_pie and KernelFamily.P4_VECTOR_UNIT not in families:
        return "on the ESP32-P4 we have none for this operator and type, whatever its shape"
    if large:  # this also holds in strips, which may be too short for a vector kernel
        probe = context.with_no_reasons()
        code = fast_kernel(kernel.part, "probe", probe)
        if code and has_vector_code(code):
            return "the module saves RAM instead"
        return next(iter(probe.reasons), "") or _blame_option(kernel.part, context)
    return NO_KERNEL


def _blame_option(layer: Layer, context: KernelContext) -> str:
    """Return which option keeps a vector kernel from a large layer, or that there is none."""
    switches = context.switches
    small_option = "objective=ram" if switches.least_ram else f"{SMALL_KERNELS}=off"
    without_option = {
        LEFT_OUT_BY_UPDATABLE: replace(switches, updatable=False),
        f"{small_option} leaves it out": replace(switches, bulky_kernels=True),
    }
    for reason, other_switches in without_option.items():
        code = fast_kernel(layer, "probe", KernelContext(context.target, other_switches))
        if code and has_vector_code(code):
            return reason
    return NO_KERNEL


def _explain_weighted(layer: Layer, context: KernelContext, *, fast: bool) -> str:
    """Return why a convolution or dense layer lacks its fastest kernel; empty if it has that.

    `fast` says whether it has got one of the fast kernels.
    """
    if isinstance(layer, Transposed) or count_groups(layer) > 1:  # it is made of plain convolutions
        probe = context.with_no_reasons()
        code = fast_kernel(layer, "probe", probe)
        if probe.reasons:
            return f"no fast kernel for its parts: {probe.reasons[0]}"
        return f"no fast kernel: {_NO_RAM}" if code and not fast else ""
    # With PIE, only layers without vector code get here, and even a `fast` one needs a reason.
    # Other cores have no kernels of this family, and so give none.
    if reason := _explain_absence(layer, context, KernelFamily.of_vector_unit(context)):
        return f"no vector kernel: {reason}"
    if fast:
        return ""
    reason = _explain_absence(layer, context.without_vector_unit(), KernelFamily.FAST)
    return reason and f"no fast kernel: {reason}"


def _explain_absence(layer: Layer, context: KernelContext, family: KernelFamily) -> str:
    """Return why a layer got no kernel of `family`; empty if there is none for its kind.

    The budget of `context` is unlimited. So if the table has a kernel, the reason is a lack of RAM.
    """
    probe = context.with_no_reasons()
    if find_kernel(layer, "probe", probe, family):
        return _NO_RAM
    return next(iter(probe.reasons), "")
