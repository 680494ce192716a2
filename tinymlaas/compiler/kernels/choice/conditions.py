"""The conditions in the table of kernels. Each takes a layer and the context.

A condition that only one kernel has belongs in that kernel's writer.

A layer is summed *pairwise* if partial sums are added in a tree, for precision. One that is
`in_order` must add its terms one by one, as TFLite does. `MAX_TAPS` is the most products that a
soft-float kernel adds as integers before it rounds.

The writers have further conditions on weights, biases and scales. ``docs/design/kernels.md`` lists
them all, with what one odd channel costs.
"""

from __future__ import annotations

from math import prod
from typing import TypeGuard

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.vectors import has_float_vectors
from tinymlaas.compiler.kernels.convolution.grouped import count_groups
from tinymlaas.compiler.kernels.depthwise.specialised import reads_input_directly
from tinymlaas.compiler.kernels.elementwise import fast as elementwise
from tinymlaas.compiler.kernels.movement import fast as movement
from tinymlaas.compiler.kernels.movement.pie import has_whole_vectors
from tinymlaas.compiler.kernels.product.float32 import sums_pairwise
from tinymlaas.compiler.kernels.quantisation.fast import USUAL_SCALES
from tinymlaas.compiler.kernels.soft_float import classical
from tinymlaas.compiler.layers import DenseLayer, DepthwiseLayer, DepthwiseS16Layer, Layer
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.layers.element_chains import ElementChainLayer, Linkable, as_chain
from tinymlaas.compiler.layers.float32 import ConvF32Layer, DepthwiseF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.matmul import MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.packers.soft_float import MAX_TAPS
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

StoredPoints = DistanceLayer | SvmLayer
MultiplyingFloats = (
    ConvF32Layer | DepthwiseF32Layer | MatMulF32Layer | RecurrentF32Layer | StoredPoints
)
# The most taps in a weighted mean that would otherwise be summed pairwise. It then has at most 16
# partial sums, which a pairwise sum would also add in sequence.
_MAX_MEAN_TAPS = 16 * MAX_TAPS
_FLIPPED_SIGNS = EVERY_INT8 ^ -128  # a table for which the generic kernel is faster


def has_dual_mac(layer: Layer, context: KernelContext) -> bool:
    """Return whether the core's best unit is Arm's DSP extension."""
    return context.isa.family is Family.DSP


def has_helium(layer: Layer, context: KernelContext) -> bool:
    """Return whether the core has Helium."""
    return context.isa.family is Family.MVE


def has_mac16(layer: Layer, context: KernelContext) -> bool:
    """Return whether the core has Xtensa's MAC16 unit."""
    return context.isa.mac16


def wants_winograd(layer: Layer, context: KernelContext) -> bool:
    """Return whether the budget allows Winograd's kernel."""
    return context.budget.winograd


def wants_no_winograd(layer: Layer, context: KernelContext) -> bool:
    """Return whether the budget is for direct convolutions only."""
    return not context.budget.winograd


def is_updatable_module(layer: Layer, context: KernelContext) -> bool:
    """Return whether the kernel must take any later weights and scales."""
    return context.updatable


def is_int8(layer: MatMulLayer | layers.ReduceLayer, context: KernelContext) -> bool:
    """Return whether a layer that may have several types is of int8."""
    return layer.dtype is DType.INT8


def is_int16(layer: layers.ReduceLayer, context: KernelContext) -> bool:
    """Return whether a layer that may have several types is of int16."""
    return layer.dtype is DType.INT16


def is_int16_link(layer: Linkable, context: KernelContext) -> bool:
    """Return whether an element-wise layer is of int16, and may have a chain's kernel."""
    return as_chain(layer).dtype is DType.INT16 and context.switches.allows_chain_kernels


def is_updatable_with_bulky_kernels(layer: Layer, context: KernelContext) -> bool:
    """Return whether a layer would have a chain's kernel if the module were not updatable."""
    return context.updatable and context.switches.bulky_kernels


def is_product_link(layer: layers.ElementwiseLayer, context: KernelContext) -> bool:
    """Return whether a layer is a MUL that may have a chain's kernel, in a module for speed."""
    switches = context.switches
    return layer.kind == "mul" and switches.for_speed and switches.allows_chain_kernels


def has_float_simd(_layer: Layer, context: KernelContext) -> bool:
    """Return whether the core has AVX2, NEON or WebAssembly's SIMD."""
    return has_float_vectors(context)


def has_groups(layer: Layer, context: KernelContext) -> bool:
    """Return whether a convolution is in groups."""
    return count_groups(layer) > 1


def is_plain(layer: layers.Convolution | layers.ConvolutionS16, context: KernelContext) -> bool:
    """Return whether a convolution has one group and one image, as fast kernels need it."""
    if count_groups(layer) > 1:
        return False
    if layer.input_shape[0] != 1:
        context.decline("it has a batch")
        return False
    return True


def has_one_row(layer: DenseLayer, context: KernelContext) -> bool:
    """Return whether a dense layer has one row of inputs."""
    return layer.batch == 1


def has_several_rows(layer: DenseLayer, context: KernelContext) -> bool:
    """Return whether a dense layer has several rows of inputs, which can share loads of weights."""
    return layer.batch != 1


def repays_a_copy(layer: DepthwiseLayer, context: KernelContext) -> bool:
    """Return whether a depthwise layer has enough pixels to repay copying each channel."""
    return not reads_input_directly(geometry_of(layer))


def gains_from_tiles(layer: DepthwiseLayer | DepthwiseS16Layer, context: KernelContext) -> bool:
    """Return whether scalar tiles may be the fastest kernel that is left for a depthwise layer."""
    if context.isa.family is Family.DSP and isinstance(layer, DepthwiseLayer):
        # The specialised kernel holds nine weights in registers, and at stride 1 beats tiles.
        return layer.weights.shape[1:3] != (3, 3) or not layer.stride == layer.dilation == (1, 1)
    return context.isa.family is not Family.MVE


def has_fast_elements(layer: Layer, context: KernelContext) -> bool:
    """Return whether `count_fast_elements` finds work for a loop."""
    return count_fast_elements(layer, context) >= 2


def count_fast_elements(layer: Layer, context: KernelContext) -> int:
    """Return the work of a layer that is no convolution, dense layer or pool.

    It is 0 if the generic kernel is as fast as any other.

    Otherwise it is the number of elements, or of multiplications, that the fast kernel handles.
    """
    count = 0
    match layer:
        case layers.AddLayer() | layers.SigmoidS16Layer() | layers.ReluS16Layer():
            count = layer.size
        case ElementChainLayer():
            count = prod(layer.shape) * len(layer.links)
        case layers.ElementwiseLayer() if layer.kind in elementwise.KINDS:
            count = prod(layer.shape)
        case layers.LutLayer() if context.updatable or (layer.table != _FLIPPED_SIGNS).any():
            count = layer.size
        case layers.MoveLayer() if layer.regions:
            # A move counts only if its elements lie apart, or our loops beat memcpy.
            count = layer.size * (
                movement.is_strided(layer)
                or movement.has_own_copy(layer, context.isa)
                or has_whole_vectors(layer, context)
            )
        case layers.QuantizeLayer(target=DType.INT8) if context.updatable or _has_usual_scale(
            layer
        ):
            count = layer.size
        # `kept` and `reduced` have a count and a stride for each axis.
        case layers.ReduceLayer(dtype=DType.INT16) if not context.switches.spends_flash:
            count = 0  # its generic kernel is shorter
        case layers.ReduceLayer() if any(n > 1 for n, _ in layer.reduced):
            count = prod(n for n, _ in (*layer.kept, *layer.reduced))
        case layers.SoftmaxLayer():
            count = layer.rows * layer.size
        case layers.BilinearLayer() | layers.ResizeNearestLayer() if _is_fast(layer, context):
            count = len(layer.rows) * len(layer.columns) * layer.input_shape[3]
        case MatMulLayer(dtype=DType.INT8) if has_helium(layer, context):
            count = layer.macs
        case layers.SvdfLayer():
            count = layer.batch * (layer.features.size + layer.times.size)
    return count


def _is_fast(
    resize: layers.BilinearLayer | layers.ResizeNearestLayer, context: KernelContext
) -> bool:
    """Return whether a resize can have a fast kernel."""
    return isinstance(resize, layers.BilinearLayer) or has_whole_vectors(resize, context)


def _has_usual_scale(layer: layers.QuantizeLayer) -> bool:
    return USUAL_SCALES[0] < layer.scale < USUAL_SCALES[1]


def has_soft_float_kernel(layer: Layer, context: KernelContext) -> TypeGuard[MultiplyingFloats]:
    """Return whether `layer` has a kernel in integer arithmetic on the target."""
    if not KernelFamily.SOFT_FLOAT.runs_on(context):
        return False
    if isinstance(layer, MatMulF32Layer):
        return not (layer.in_order or layer.pairwise)
    if isinstance(layer, RecurrentF32Layer):
        taps = max(weights.shape[1] for weights in layer.weights)
        # With `int16_inputs`, a matrix has int8 weights and its own integer kernel.
        suits = taps <= MAX_TAPS and not any(layer.int16_inputs)
        return suits and _are_all_finite(*layer.weights, *layer.biases)
    if not isinstance(layer, ConvF32Layer | DepthwiseF32Layer):
        return isinstance(layer, StoredPoints) and classical.has_kernel(layer)
    long = layer.weights[0].size > _MAX_MEAN_TAPS
    long_mean = long and isinstance(layer, ConvF32Layer) and sums_pairwise(layer, context)
    # Only a dynamic-range layer, whose weights are int8, has `scales`.
    has_int8_weights = layer.scales is not None or layer.int8_weights
    return not (layer.in_order or has_int8_weights or long_mean) and _are_all_finite(
        layer.weights, layer.bias
    )


def _are_all_finite(*arrays: Array) -> bool:
    return all(np.isfinite(array).all() for array in arrays)
