"""Selects integer-arithmetic kernels for float layers on a core without an FPU."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod
from typing import TypeGuard

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.updatable import if_usable
from tinymlaas.compiler.kernels.product.float32 import sums_pairwise
from tinymlaas.compiler.kernels.soft_float import classical
from tinymlaas.compiler.kernels.soft_float import layers as kernels
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.layers.float32 import (
    ConvF32Layer,
    DepthwiseF32Layer,
    FloatLayer,
    RecurrentF32Layer,
)
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.packers.soft_float import MAX_TAPS
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Fpu
from tinymlaas.models.arrays import Array
from tinymlaas.targets.cores import record_of

_Classical = DistanceLayer | SvmLayer
_Multiplying = ConvF32Layer | DepthwiseF32Layer | MatMulF32Layer | RecurrentF32Layer | _Classical
_MIN_MACS = 32  # in a program; with fewer, the cycles saved are not worth a kilobyte of code
# The most taps in a weighted mean that would otherwise be summed pairwise. It then has at most 16
# partial sums, which a pairwise sum would also add in sequence.
_MAX_MEAN_TAPS = 16 * MAX_TAPS


def use_soft_float_kernels(
    program: Program, codes: Sequence[KernelCode], target: CapabilityClass, switches: Switches
) -> Sequence[KernelCode]:
    """Return `codes`, with integer-arithmetic kernels for the float layers that have one.

    These kernels share their C helpers, so the choice is made for the whole program. Nothing is
    replaced if fast kernels are switched off, or if the program has very few MACs and would still
    link the C library's software float routines.
    """
    layers = [step.layer for step in program.steps]
    macs = sum(_count_macs(layer) for layer in layers if has_soft_float_kernel(layer, target))
    links_library = any(
        isinstance(layer, RecurrentF32Layer | _Classical)
        or not has_soft_float_kernel(layer, target)
        for layer in layers
        if isinstance(layer, FloatLayer)
    )
    if not switches.for_speed or (links_library and macs < _MIN_MACS):
        return codes
    return [
        soft_float_kernel(layer, target, code.function, switches.capacity) or code
        for layer, code in zip(layers, codes, strict=True)
    ]


def has_soft_float_kernel(layer: Layer, target: CapabilityClass) -> TypeGuard[_Multiplying]:
    """Return whether `layer` has an integer kernel on `target`."""
    if target.fpu is not Fpu.NONE or target.core.hosted or record_of(target.core).small:
        return False
    if isinstance(layer, MatMulF32Layer):
        return not (layer.in_order or layer.pairwise)
    if isinstance(layer, RecurrentF32Layer):
        taps = max(weights.shape[1] for weights in layer.weights)
        suits = taps <= MAX_TAPS and not any(layer.int16_inputs)
        return suits and _are_all_finite(*layer.weights, *layer.biases)
    if not isinstance(layer, ConvF32Layer | DepthwiseF32Layer):
        return isinstance(layer, _Classical) and classical.has_kernel(layer)
    long = layer.weights[0].size > _MAX_MEAN_TAPS
    long_mean = long and isinstance(layer, ConvF32Layer) and sums_pairwise(layer)
    has_int8_weights = layer.scales is not None or layer.int8_weights
    return not (layer.in_order or has_int8_weights or long_mean) and _are_all_finite(
        layer.weights, layer.bias
    )


def soft_float_kernel(
    layer: Layer, target: CapabilityClass, function: str, capacity: int | None
) -> KernelCode | None:
    """Return the integer kernel of `layer`; None if it has none on `target`."""
    return if_usable(_select_kernel(layer, target, function, capacity), layer)


def _select_kernel(
    layer: Layer, target: CapabilityClass, function: str, capacity: int | None
) -> KernelCode | None:
    if not has_soft_float_kernel(layer, target):
        return None
    core = record_of(target.core)
    if isinstance(layer, _Classical):
        return classical.kernel(layer, function, core, capacity)
    if isinstance(layer, MatMulF32Layer):
        return kernels.matmul(layer, function, core)
    if isinstance(layer, RecurrentF32Layer):
        return kernels.recurrent(layer, function, core)
    if isinstance(layer, DepthwiseF32Layer):
        return kernels.depthwise(layer, function, core)
    return kernels.convolution(layer, function, core)


def _are_all_finite(*arrays: Array) -> bool:
    return all(np.isfinite(array).all() for array in arrays)


def _count_macs(layer: _Multiplying) -> int:
    if isinstance(layer, MatMulF32Layer | _Classical):
        return layer.macs
    if isinstance(layer, RecurrentF32Layer):
        return layer.steps * layer.batch * sum(weights.size for weights in layer.weights)
    return layer.weights.size * prod(layer.output_shape[:3])
