"""Estimates a module's cycles from its layers and the kernels chosen for them, before gcc runs.

A layer's cost is linear in a few counts of its work (`LayerCounts`). ``kernel_prices.tsv`` has the
coefficients for each core, kind of layer and tier of kernel. ``benchmarks/kernel_prices.py`` fits
them to traced modules; run it again after a change to a kernel's speed.

    layer's cycles = Σ price × count
    layer's waits = bytes of weights that miss the cache / bytes of a line × wait for a line
    total = (Σ cycles + Σ waits + waits for code) × the board's correction

The waits for weights count only if these outgrow the board's cache, and likewise those for code.
Code is read once, unless its cache is too small for a kernel's loops.

A *tier* is a group of kernels that are about equally fast. Layers that run in *strips* are called
for a few rows at a time, to save RAM. A *small* core has 8 or 16 bits.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from math import log2, prod
from pathlib import Path
from typing import NamedTuple

from tinymlaas.compiler import layers
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.estimate import sizes
from tinymlaas.compiler.kernels.choice.cycles import GUESSED_BY_PRODUCTS, cycles_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.isa import Family, choose_kernel_target, isa_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.convolution.grouped import count_groups
from tinymlaas.compiler.kernels.convolution.segments import list_tracks
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.layers.element_chains import ElementChainLayer
from tinymlaas.compiler.layers.features import FrontEndLayer, ScaleLayer
from tinymlaas.compiler.layers.float32 import (
    BinaryF32Layer,
    ConvF32Layer,
    FloatLayer,
    PoolF32Layer,
    ReduceF32Layer,
)
from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.layers.strips import StripsLayer, num_rows
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Fpu, Timing
from tinymlaas.contract.front_ends.features import AnyFrontEnd, FrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.module.timing import LINE_BYTES
from tinymlaas.contract.tensors import DType
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.pipelines import CortexM3, CortexM33
from tinymlaas.targets.speed import line_wait_cycles
from tinymlaas.targets.xtensa import runs_on_xtensa

PRICES_FILE = Path(__file__).with_name("kernel_prices.tsv")
SMALL_CACHE_BYTES = 256
"""The data cache behind which the prices count the bytes that a layer reads from flash."""
WINOGRAD_SHARE = 0.6
"""The cycles of a Winograd kernel, as a share of the fast kernel's."""
FLOAT_MAC_FOR_SIZE = 4
"""The extra cycles of a float multiplication in a loop that is not unrolled."""

_SIMILAR_CORES = {Family.PLAIN: CortexM3, Family.DSP: CortexM33}  # for a core without prices
# For a kind of layer without prices in a tier. A compact convolution is as slow as a small one.
_STAND_IN_TIERS = {Tier.WINOGRAD: Tier.FAST, Tier.COMPACT: Tier.SMALL}
_FLOAT_ON_SMALL_CORES = 4.0  # times the cycles of 32-bit arithmetic
_INTEGERS_ON_SMALL_CORES = 9.0  # the same; int8 convolutional networks take 7 to 11 on an AVR
_FEATURES_ON_SMALL_CORES = 8.0  # the same for a front end; measured with motion features on an AVR
# A front end computes features from raw samples. These are its cycles for each multiplication, on
# an image and on sound.
_PIXELS = 3
_SOUND = 6
_CEPSTRUM = 15  # cycles for each band of each coefficient
# The cycles of a fixed-point front end, as a multiple of those in float.
_FIXED = 2.2
_FIXED_WITHOUT_LONG_MULTIPLY = 3.2
# The same multiple for a float front end that uses Helium, Arm's vector extension.
_HELIUM_SOUND = 0.32
_HELIUM_MOTION = 0.5
_MICRO = {"mve": 0.28, "dsp": 0.87, "pie": 0.73}  # the same for the micro front end on each unit
_ONE_CHANNEL = 2.2  # times the usual cycles, for a float convolution along a signal of one channel
# The same on a Cortex-M4, for a float dense layer, for a sum, and for an operand that is broadcast
# along an outer axis.
_ONE_PIXEL = 1.3
_SUM = 1.7
_BROADCAST = 2.5
_XTENSA_FLOATS = 0.45  # times the usual cycles, for the float products in Xtensa's assembly
_BRANCH = 11  # cycles for each level of a tree
# Cycles of motion features, fitted on a Cortex-M4: for an axis, for the logarithm of a point of
# its spectrum, for a point of each of its overlapping segments, and for that point's FFT stages.
_MOTION_AXIS = 400
_MOTION_LEVEL = 55
_MOTION_POINT = 53
_MOTION_STAGE = 3.5
# Cycles for a scaled value, and for a sample in a section of a filter; on a Cortex-M4 and an M0+.
_SCALING = 20
_SCALING_WITHOUT_FPU = 400
_SECTION = 50
_SECTION_WITHOUT_LONG_MULTIPLY = 250
_TILE = 4  # pixels of a convolution that cost about as much as fewer do
_STRIP_COPY = 0.5  # cycles for each byte that enters a cascade of strips
_STRIP_OVERLAP = 8  # cycles for each input of a depthwise layer, whose strips overlap
_STRIP_OVERLAP_WITH_DUAL_ISSUE = 2
_KERNEL_BYTES = 1024  # of the loops that stay in a cache while a layer runs
# The bytes of code that kernels execute in a cycle, with 16-bit instructions only and otherwise.
_THUMB1_BYTES_PER_CYCLE = 1.4
_CODE_BYTES_PER_CYCLE = 3.0
_WINOGRAD_GROWTH = 32 / 9  # of the weights: nine of int8 become sixteen of int16
_UNPACKING = 13  # cycles for each packed weight
_UNPACKING_ON_SMALL_CORES = 70
_CONVOLUTIONS = (layers.Convolution, layers.ConvolutionS16)
_DEPTHWISE_LAYERS = (layers.DepthwiseLayer, layers.DepthwiseS16Layer)


class LayerCounts(NamedTuple):
    """The work of a layer. `reads` are the inputs of all its windows, or else its inputs."""

    calls: float
    macs: float
    results: float
    reads: float
    weights: float


@dataclass(frozen=True)
class PricedLayer:
    """A layer's C `function`, with the `kind`, `tier` and `counts` that decide its cycles."""

    layer: layers.Layer
    function: str
    kind: str
    tier: Tier
    counts: LayerCounts


def estimate_cycles(
    built: BuiltModule, target: CapabilityClass, timing: Timing | None, *, is_stated: bool = False
) -> int:
    """Estimate the cycles of an inference; with a board's `timing`, also its waits for flash.

    Some compact kernels have no prices. An estimate that `is_stated` to a user errs on the slow
    side there. A search keeps the guess, or it would prune more than its limit demands.
    """
    cycles = waits = 0.0
    timing = timing or Timing()
    target = choose_kernel_target(target, built.switches)
    for priced in list_priced_layers(built):
        counts = priced.counts
        is_winograd = priced.tier is Tier.WINOGRAD
        if is_stated:
            prices = _find_nearest_prices(target, priced)
        else:
            prices = find_prices(target, priced.kind, Tier.FAST if is_winograd else priced.tier)
        if isinstance(priced.layer, FrontEndLayer | ScaleLayer):
            cycles += estimate_front_end_cycles(priced.layer.front_end, target, built.switches)
            continue
        if isinstance(priced.layer, TreesLayer):
            sizes_of_trees = (getattr(tree, "size", 0) for tree in priced.layer.ensemble.trees)
            cycles += _BRANCH * priced.layer.rows * sum(log2(2 + x) for x in sizes_of_trees)
        if prices is None:
            guess = _guess_cycles(priced.layer, counts, target)
            is_float = isinstance(priced.layer, FloatLayer | TreesLayer)
            factor = _FLOAT_ON_SMALL_CORES if is_float else _INTEGERS_ON_SMALL_CORES
            layer_cycles = guess * (factor if record_of(target.core).small else 1)
            flash_bytes_read = counts.weights
        else:
            # The first set of prices is in cycles, and the second in bytes read from flash.
            layer_cycles = _dot(prices[0], counts)
            flash_bytes_read = _dot(prices[1], counts)
        weight_bytes = counts.weights / counts.calls
        if is_winograd:
            layer_cycles *= WINOGRAD_SHARE
            weight_bytes *= _WINOGRAD_GROWTH
            flash_bytes_read = max(flash_bytes_read, counts.calls * weight_bytes)
        missed = _estimate_missed_bytes(weight_bytes, flash_bytes_read, timing)
        wait_per_line = line_wait_cycles(
            timing, layer_cycles * timing.line_bytes / max(flash_bytes_read, 1)
        )
        cycles = cycles + layer_cycles
        waits = waits + missed / timing.line_bytes * wait_per_line
    for _, step, _ in built.module.live_steps():
        if isinstance(step.layer, StripsLayer):
            cycles += _STRIP_COPY * built.program.values[step.inputs[0]].nbytes
    cycles += _estimate_loop_waits(cycles, target, timing)
    constant_bytes = built.weight_bytes
    code_bytes = sizes(built, target).flash_bytes - constant_bytes if timing.wait_states else 0
    # With `shared_cache`, code and constants compete for one cache, so each counts for both.
    if constant_bytes + code_bytes * timing.shared_cache > timing.data_cache_bytes:
        cycles += waits
    if (
        code_bytes + constant_bytes * timing.shared_cache > timing.code_cache_bytes
    ):  # it is read once
        cycles += code_bytes / timing.line_bytes * timing.wait_states
    return round(cycles * timing.correction)


def has_known_cycles(built: BuiltModule, target: CapabilityClass) -> bool:
    """Return whether `estimate_cycles` may be stated as a time, and not only rank modules.

    It is off several times on a core without prices, and where a guess ignores a layer's products.
    """
    if record_of(target.core).small or target.core.hosted:
        return False
    target = choose_kernel_target(target, built.switches)
    return all(
        not priced.counts.macs
        or isinstance(priced.layer, (*GUESSED_BY_PRODUCTS, FrontEndLayer, TreesLayer))
        or _find_nearest_prices(target, priced)
        for priced in list_priced_layers(built)
    )


def _find_nearest_prices(
    target: CapabilityClass, priced: PricedLayer
) -> tuple[LayerCounts, LayerCounts] | None:
    """Return the prices of a layer's tier, or else those of the tier that stands in for it."""
    tiers = (priced.tier, _STAND_IN_TIERS.get(priced.tier, priced.tier))
    return next(filter(None, (find_prices(target, priced.kind, tier) for tier in tiers)), None)


def _estimate_loop_waits(cycles: float, target: CapabilityClass, timing: Timing) -> float:
    """Estimate the waits of kernels that take `cycles`, for loops that outgrow the code's cache."""
    core = record_of(target.core)
    if core.small:  # the timing model has no waits for these either
        return 0
    bytes_per_cycle = _THUMB1_BYTES_PER_CYCLE if core.thumb == 1 else _CODE_BYTES_PER_CYCLE
    cycles_per_line = timing.line_bytes / bytes_per_cycle
    # As in the timing model, prefetching reads a line while the one before is executed.
    hidden_cycles = max(cycles_per_line - 1, 0) if timing.prefetch else 0
    missed_share = max(1 - timing.code_cache_bytes / _KERNEL_BYTES, 0)
    return missed_share * cycles / cycles_per_line * max(timing.wait_states - hidden_cycles, 0)


def estimate_ram_waits(built: BuiltModule, timing: Timing | None) -> int:
    """Estimate the cycles that a module with two memories waits for the slow one, its arena.

    Each step is taken to pass its tensors there through the data cache once. A fast depthwise layer
    works channel by channel, and so does that about once for every two channels in a cache line.
    """
    layout = built.layout
    if not (timing and built.switches.fast_ram) or layout.arena_bytes <= timing.data_cache_bytes:
        return 0
    line_bytes = LINE_BYTES[-1]
    traffic_bytes = 0
    for _, step, code in built.module.live_steps():
        by_channel = isinstance(step.layer, layers.DepthwiseLayer) and code.tier is Tier.FAST
        for number in (*step.inputs, *step.outputs):
            if number in layout.values and layout.values[number] not in layout.fast:
                value = built.program.values[number]
                is_repeated = by_channel and value.nbytes > timing.data_cache_bytes
                passes = -(-min(value.depth, line_bytes) // 2) if is_repeated else 1
                traffic_bytes += passes * value.nbytes
    return round(traffic_bytes / line_bytes * timing.ram_wait_states * timing.correction)


def _estimate_missed_bytes(weights: float, read: float, timing: Timing) -> float:
    """Estimate how many of the bytes that a layer `read` from its `weights` miss the cache."""
    if weights > timing.data_cache_bytes:
        return read
    half = timing.data_cache_bytes / 2
    if not timing.shared_cache or weights <= half:
        return weights
    # As in the timing model, the kernel's code displaces weights from the cache's second half.
    return weights + max(read - weights, 0) * min(_KERNEL_BYTES / half, 1)


def _guess_cycles(layer: layers.Layer, counts: LayerCounts, target: CapabilityClass) -> float:
    """Estimate the cycles of a layer that has no fitted prices."""
    reduces = isinstance(layer, PoolF32Layer | ReduceF32Layer)
    guess = cycles_of(
        layer, round(counts.reads if reduces else counts.results), KernelContext(target)
    )
    if isinstance(layer, ConvF32Layer) and runs_on_xtensa(target):
        guess *= _XTENSA_FLOATS
    if isinstance(layer, ConvF32Layer) and layer.input_shape[2:] == (1, 1):
        return guess * _ONE_CHANNEL
    if target.fpu is Fpu.NONE:  # the arithmetic outweighs the loops
        return guess
    if isinstance(layer, ConvF32Layer) and counts.macs == layer.weights.size:
        return guess * _ONE_PIXEL
    if isinstance(layer, BinaryF32Layer) and len(layer.shape) > 1:
        return guess * _BROADCAST
    return guess * (_SUM if isinstance(layer, ReduceF32Layer) else 1)


def estimate_unpacking_cycles(weights: int, target: CapabilityClass) -> int:
    """Estimate the cycles of unpacking this many packed weights."""
    return weights * (_UNPACKING_ON_SMALL_CORES if record_of(target.core).small else _UNPACKING)


def estimate_overlap_cycles(inputs: float, target: CapabilityClass) -> float:
    """Estimate the cycles in which the strips of a depthwise layer copy their shared rows again."""
    dual_issue = record_of(target.core).dual_issue
    return inputs * (_STRIP_OVERLAP_WITH_DUAL_ISSUE if dual_issue else _STRIP_OVERLAP)


def estimate_front_end_cycles(
    front_end: AnyFrontEnd, target: CapabilityClass, switches: Switches | None = None
) -> int:
    """Estimate the cycles of the features of one inference; by default, built for latency."""
    from tinymlaas.compiler.kernels.features.core_units import choose_unit  # few need it

    if isinstance(front_end, ScaleFrontEnd):
        return front_end.work * (_SCALING_WITHOUT_FPU if target.fpu is Fpu.NONE else _SCALING)
    # `work` is the number of multiplications. The other kind of front end is a camera's.
    if not isinstance(front_end, FrontEnd):
        return _PIXELS * front_end.work
    definition = front_end.features.definition
    factor = 1.0
    if definition.arithmetic == "fixed":
        factor = _FIXED if isa_of(target).long_multiply else _FIXED_WITHOUT_LONG_MULTIPLY
        factor *= _FEATURES_ON_SMALL_CORES if record_of(target.core).small else 1
    if unit := choose_unit(definition, CoreTraits.of(target, switches or Switches())):
        in_float = _HELIUM_MOTION if definition.kind == "motion" else _HELIUM_SOUND
        factor = _MICRO[unit] if definition.kind == "micro" else in_float
    if definition.kind != "motion":
        cepstra = _CEPSTRUM * front_end.frames * definition.bands * definition.coefficients
        section = _SECTION if isa_of(target).long_multiply else _SECTION_WITHOUT_LONG_MULTIPLY
        filtering = section * front_end.filter_steps
        return round(factor * (_SOUND * front_end.work + cepstra)) + filtering
    # The window is cut into segments of one FFT's length, which overlap by half.
    segments = (definition.window - definition.fft) // (definition.fft - definition.fft // 2) + 1
    transforms = segments * (_MOTION_POINT + _MOTION_STAGE * log2(definition.fft))
    axis = _MOTION_AXIS + definition.fft * (_MOTION_LEVEL + transforms)
    return round(factor * front_end.frames * definition.axes * axis)


def list_priced_layers(built: BuiltModule) -> Iterator[PricedLayer]:
    """Yield the layers of a module that have code, also those that run in strips."""
    program = built.program
    for _, step, code in built.module.live_steps():
        cascade = step.layer
        if not isinstance(cascade, StripsLayer):
            yield _describe_layer(program, step, code.function, code.tier, 1)
            continue
        for inner, function, tier in zip(
            cascade.steps, cascade.functions, cascade.tiers, strict=True
        ):
            if tier is not None:
                strips = -(-num_rows(program.values[inner.outputs[0]]) // cascade.rows)
                yield _describe_layer(program, inner, function, tier, strips)


def name_core_kind(target: CapabilityClass) -> str:
    """Return the name under which the prices of `target` are fitted."""
    isa = isa_of(target)
    kernels = "pie" if isa.has_vector_unit else isa.family
    return f"{record_of(target.core).pipeline.__name__}/{kernels}"


def _describe_layer(
    program: Program, step: Step, function: str, tier: Tier, calls: int
) -> PricedLayer:
    """Count the work of a step whose kernel has `calls` calls, and name its kind of prices."""
    layer = step.layer
    kind = type(step.layer).__name__.removesuffix("Layer")
    reads, results = (
        sum(prod(program.values[n].shape) for n in side) for side in (step.inputs, step.outputs)
    )
    macs = macs_of(layer)
    weights = getattr(getattr(layer, "weights", None), "nbytes", 0)
    if isinstance(layer, layers.PoolS16Layer):
        reads = results * prod(layer.pool.window)
    elif isinstance(layer, layers.PoolLayer):
        reads = results * prod(layer.window)
        kind = f"{kind}/{layer.kind}"
    elif isinstance(layer, layers.LstmLayer):
        weights = layer.macs // (layer.steps * layer.batch)
    elif isinstance(layer, layers.DenseLayer):
        kind += "/rows" if layer.batch > 1 else ""
    elif isinstance(layer, _DEPTHWISE_LAYERS):
        kind += "/3x3" if layer.weights.shape[1:3] == (3, 3) else ""
    elif isinstance(layer, _CONVOLUTIONS):
        pixels = prod(layer.output_shape[:3])
        macs = layer.weights.size * (round_up(pixels, _TILE) if pixels > 1 else 1)
        reads = pixels * prod(layer.weights.shape[1:3]) * layer.input_shape[3]
        kind += "/1x1" if layer.weights.shape[1:3] == (1, 1) else ""
        kind += "/groups" if count_groups(layer) > 1 else ""
        kind += "/signal" if tier is Tier.FAST and _suits_segments(layer) else ""
    elif isinstance(layer, MatMulLayer | layers.ElementwiseLayer):
        kind += "/int16" if program.values[step.outputs[0]].dtype is DType.INT16 else ""
    elif isinstance(layer, ElementChainLayer):
        macs = results * len(layer.links)  # a link is priced as a MAC
        kind += "/int16" if layer.dtype is DType.INT16 else ""
    counts = LayerCounts(calls, macs, results, reads, calls * weights)
    return PricedLayer(step.layer, function, kind, tier, counts)


def _suits_segments(layer: layers.Layer) -> bool:
    """Return whether a convolution's windows may share their copying, which makes reads cheap."""
    return (
        isinstance(layer, layers.ConvLayer)
        and count_groups(layer) == 1
        and bool(list_tracks(layer))
    )


def find_prices(
    target: CapabilityClass, kind: str, tier: Tier
) -> tuple[LayerCounts, LayerCounts] | None:
    """Return what each count costs in cycles, and in bytes read from flash; None if not known."""
    core = record_of(target.core)
    family = isa_of(target).family
    if core.small or target.core.hosted:
        return None
    # A core without prices of its own takes those of a pipeline that its class derives from.
    pipelines = (*core.pipeline.__mro__, _SIMILAR_CORES.get(family, object))
    cores = (name_core_kind(target), *(f"{pipeline.__name__}/{family}" for pipeline in pipelines))
    keys = ((core_kind, kind, tier.value) for core_kind in cores)
    return next(filter(None, map(_read_prices().get, keys)), None)


@cache
def _read_prices() -> dict[tuple[str, str, str], tuple[LayerCounts, LayerCounts]]:
    rows = (line.split("\t") for line in PRICES_FILE.read_text().splitlines() if line[0] != "#")
    return {
        (core, kind, tier): (_parse_counts(cycles), _parse_counts(flash))
        for core, kind, tier, cycles, flash in rows
    }


def _parse_counts(text: str) -> LayerCounts:
    return LayerCounts(*map(float, text.split()))


def _dot(prices: Sequence[float], counts: Sequence[float]) -> float:
    return sum(price * count for price, count in zip(prices, counts, strict=True))
