"""Says why a layer that is large enough for a fast kernel has a slower one."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from tinymlaas.compiler.emit.source import Module
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.declines import collect_declines
from tinymlaas.compiler.kernels.common.isa import isa_of, without_vector_unit
from tinymlaas.compiler.kernels.common.pie.assembly import uses_vector_unit
from tinymlaas.compiler.kernels.common.vectors import simd_set_for_core
from tinymlaas.compiler.kernels.convolution.esp_nn import has_esp_nn_call
from tinymlaas.compiler.kernels.convolution.grouped import count_groups
from tinymlaas.compiler.kernels.convolution.transposed import Transposed
from tinymlaas.compiler.kernels.tables import fast_pie
from tinymlaas.compiler.kernels.tables.fast import (
    ScratchBudget,
    fast_kernel,
    is_worth_fast_kernel,
    small_layer_factor,
)
from tinymlaas.compiler.layers import Convolution, ConvolutionS16, DenseLayer, Layer
from tinymlaas.compiler.layers.strips import StripsLayer, num_rows, to_strip
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass

_ANY = 1 << 30
_FAST = (Tier.FAST, Tier.WINOGRAD)
_WEIGHTED = Convolution | ConvolutionS16 | DenseLayer | Transposed
_NO_RAM = "its scratch memory would take too much RAM"


def explain_slow_layers(
    module: Module, target: CapabilityClass, switches: Switches
) -> dict[str, str]:
    """Map the C function of each layer that got no fast kernel to the reason, in words.

    The result is empty if the options ask for no fast kernels. A layer is left out if the core has
    no fast kernel for its kind.
    """
    wanted = switches.objective == "latency" and switches.is_on("specialise")
    if not wanted or simd_set_for_core(target.core):
        return {}
    layers = [step.layer for step in module.program.steps]
    times = small_layer_factor(layers, target, switches.turns)
    return {
        function: reason
        for function, whole, part, tier, vector in _list_kernels(module)
        if isinstance(whole, _WEIGHTED) and is_worth_fast_kernel(whole, target, times)
        if (reason := _explain(part, target, fast=tier in _FAST, vector=vector))
    }


def _list_kernels(module: Module) -> Iterator[tuple[str, Layer, Layer, Tier | None, bool]]:
    """Yield a tuple for each kernel of the module.

    It holds the C function's name, the layer, the part of the layer that one call computes (a strip
    or all of it), the kernel's tier, and whether it uses the vector unit.
    """
    for _, step, code in module.live_steps():
        chain = step.layer
        if not isinstance(chain, StripsLayer):
            if not has_esp_nn_call(code):
                yield code.function, chain, chain, code.tier, uses_vector_unit(code)
            continue
        for inner, function, tier in zip(chain.steps, chain.functions, chain.tiers, strict=True):
            if isinstance(inner.layer, _WEIGHTED):
                height = num_rows(module.program.values[inner.outputs[0]])
                strip = to_strip(inner.layer, chain.rows, height)
                yield function, inner.layer, strip, tier, function in chain.vectorised


def _explain(layer: Layer, target: CapabilityClass, *, fast: bool, vector: bool) -> str:
    if vector:
        return ""
    ample = ScratchBudget(0, _ANY)
    if isinstance(layer, Transposed) or count_groups(layer) > 1:  # it is made of plain convolutions
        with collect_declines() as reasons:
            code = fast_kernel(layer, target, "probe", ample)
        if reasons:
            return f"no fast kernel for its parts: {reasons[0]}"
        return f"no fast kernel: {_NO_RAM}" if code and not fast else ""
    if isa_of(target).pie and (why := _ask(lambda: fast_pie.kernel(layer, "probe", 0, _ANY))):
        return f"no vector kernel: {why}"
    scalar = without_vector_unit(target)
    why = "" if fast else _ask(lambda: fast_kernel(layer, scalar, "probe", ample))
    return why and f"no fast kernel: {why}"


def _ask(write_kernel: Callable[[], KernelCode | None]) -> str:
    """Return why a layer has no fast kernel, by calling `write_kernel` with unlimited scratch.

    If that call succeeds, the reason is a lack of RAM.
    """
    with collect_declines() as reasons:
        return _NO_RAM if write_kernel() else next(iter(reasons), "")
