"""Estimates the cycles of a model's variants, so that the slower ones need not be built.

Only the difference between two estimates is meaningful. A layer without a cost model counts as 0 in
every variant, so it cancels out. ``benchmarks/variants.py`` compares the resulting choices with
builds of all variants.

A *variant* is the same model compiled with other options. A *tier* is a group of kernels that are
about equally fast. A layer's `counts` are its calls, multiply-accumulates, results, inputs read and
bytes of weights. Its *prices* are the fitted cycles for one of each, on a core and in a tier.
"""

from __future__ import annotations

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.cycle_bound import generic_macs
from tinymlaas.compiler.cycle_estimate import (
    FLOAT_MAC_FOR_SIZE,
    WINOGRAD_SHARE,
    PricedLayer,
    estimate_overlap_cycles,
    find_prices,
    list_priced_layers,
)
from tinymlaas.compiler.kernels.choice.conditions import has_soft_float_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers import Convolution
from tinymlaas.compiler.layers.float32 import DepthwiseF32Layer, FloatLayer
from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.targets.cores import record_of

# Without an FPU, the C library's floats take this many cycles more than our integer kernels. These
# are the Cortex-M3's, whose library is the fastest.
_LIBRARY_MAC = 70
_LIBRARY_DEPTHWISE_MAC = 30
_VECTOR_SPEEDUP = 4  # the lanes of the narrowest vectors of a hosted core
# The tiers whose prices a tier takes, the first that has any. SMALL is at times faster than
# COMPACT, by less than the prices can tell, so both have the same.
_PRICED_AS = {
    Tier.WINOGRAD: (Tier.FAST, Tier.COMPACT, Tier.SMALL, Tier.GENERIC),
    Tier.FAST: (Tier.FAST, Tier.COMPACT, Tier.SMALL, Tier.GENERIC),
    Tier.COMPACT: (Tier.SMALL, Tier.COMPACT, Tier.GENERIC, Tier.FAST),
    Tier.SMALL: (Tier.SMALL, Tier.COMPACT, Tier.GENERIC, Tier.FAST),
    Tier.GENERIC: (Tier.GENERIC, Tier.SMALL, Tier.COMPACT, Tier.FAST),
}


def comparable_cycles(built: BuiltModule, target: CapabilityClass) -> int:
    """Estimate the cycles of the layers that have a cost model, without waits for memory.

    It serves only to compare variants of one model, and is 0 for 8-bit and 16-bit cores. For hosted
    cores it only tells vector kernels from plain ones.
    """
    if record_of(target.core).small:
        return 0
    if target.core.hosted:
        return sum(
            macs_of(step.layer) // (_VECTOR_SPEEDUP if "nn_vector.h" in code.library else 1)
            for _, step, code in built.module.live_steps()
        )
    return round(sum(_price_layer(priced, built, target) for priced in list_priced_layers(built)))


def _price_float_mac(layer: FloatLayer, built: BuiltModule, target: CapabilityClass) -> int:
    """Return the cycles that a multiply-add takes more than in the fastest variant."""
    if not built.switches.for_speed and has_soft_float_kernel(layer, KernelContext(target)):
        is_depthwise = isinstance(layer, DepthwiseF32Layer)
        return _LIBRARY_DEPTHWISE_MAC if is_depthwise else _LIBRARY_MAC
    # Code that is compiled for size does not unroll its loops, which costs extra cycles.
    return FLOAT_MAC_FOR_SIZE if built.optimises_for_size else 0


def _price_layer(priced: PricedLayer, built: BuiltModule, target: CapabilityClass) -> float:
    """Estimate a layer's cycles; for a float layer, only those beyond its fastest variant."""
    counts = priced.counts
    if isinstance(priced.layer, FloatLayer):
        return counts.macs * _price_float_mac(priced.layer, built, target)
    tier_prices = (find_prices(target, priced.kind, tier) for tier in _PRICED_AS[priced.tier])
    if (prices := next(filter(None, tier_prices), None)) is None:
        return 0
    # The prices were fitted to whole layers, and overstate what a further call costs.
    single_call_counts = counts._replace(calls=1, weights=counts.weights / counts.calls)
    # `prices[0]` is in cycles. `prices[1]`, the bytes read from flash, is not needed here.
    cycles = sum(price * count for price, count in zip(prices[0], single_call_counts, strict=True))
    if priced.tier is Tier.GENERIC and isinstance(priced.layer, Convolution):
        # A generic kernel skips the padding, which the others multiply too.
        cycles *= generic_macs(priced.layer) / max(counts.macs, 1)
    # Several calls mean that the layer runs on a few rows at a time. A depthwise layer then copies
    # the rows that two calls share again.
    if counts.calls > 1 and priced.kind.startswith("Depthwise") and target.mve is Mve.NONE:
        cycles += estimate_overlap_cycles(counts.reads, target)
    return cycles * (WINOGRAD_SHARE if priced.tier is Tier.WINOGRAD else 1)
