"""Chooses the vector kernel of a float layer that multiplies, with any formula that follows it."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.simd_float import convolution, depthwise, formula, matmul, winograd
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import (
    ActivationF32Layer,
    BinaryF32Layer,
    ConvF32Layer,
    DepthwiseF32Layer,
    GroupedConvF32Layer,
)
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer
from tinymlaas.compiler.layers.matmul import MatMulF32Layer


def has_kernel(layer: Layer, context: KernelContext) -> bool:
    """Return whether `layer` can be the head of an `ActivatedF32Layer`, or a term of a formula."""
    match layer:
        case ConvF32Layer() | GroupedConvF32Layer():
            return convolution.is_suited(layer, context)
        case DepthwiseF32Layer():
            return depthwise.is_suited(layer, context)
        case MatMulF32Layer():
            return not layer.pairwise
        case ActivationF32Layer() | BinaryF32Layer():
            return formula.has_vector_form(layer)
    return False


def kernel(layer: Layer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel of a layer that `has_kernel`, or of one that has such a head."""
    activation = None
    if isinstance(layer, ActivatedF32Layer):
        activation = formula.write_activation(layer, context)
        layer = layer.head
    match layer:
        case ConvF32Layer() if code := winograd.kernel(layer, function, context, activation):
            return code
        case ConvF32Layer() | GroupedConvF32Layer():
            return convolution.kernel(layer, function, context, activation)
        case DepthwiseF32Layer():
            return depthwise.kernel(layer, function, context, activation)
        case MatMulF32Layer():
            return matmul.kernel(layer, function, context, activation)
    return None
