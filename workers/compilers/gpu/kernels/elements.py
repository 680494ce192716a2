"""Lists the element-wise layers, each with the formula for one element of its result."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer
from tinymlaas.compiler.layers.indexing import UnquantisedLayer
from tinymlaas.compiler.strides import Shape, contiguous, merge
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.kernels import float_elements, integer_elements, plain_elements
from tinymlaas.workers.compilers.gpu.language.expressions import Expr, offset
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor

FORMULAS: dict[type, Callable[..., Expr]] = {
    ActivationF32Layer: float_elements.activate,
    BinaryF32Layer: float_elements.combine,
    UnquantisedLayer: plain_elements.compute,
    layers.AddLayer: integer_elements.combine,
    layers.DequantizeLayer: float_elements.dequantise,
    layers.ElementwiseLayer: integer_elements.combine,
    layers.LutLayer: integer_elements.look_up,
    layers.QuantizeLayer: float_elements.quantise,
    layers.RequantizeLayer: integer_elements.requantise,
    layers.SigmoidS16Layer: integer_elements.squash,
}
"""Each formula takes the kernel, the layer, and an element of each input."""


def _find_broadcast(layer: layers.Layer, position: int) -> tuple[Shape, Shape] | None:
    """Return the output's shape and the strides of input `position`, if that is broadcast."""
    if not isinstance(layer, BinaryF32Layer | UnquantisedLayer | layers.ElementwiseLayer):
        return None
    shape, (strides,) = merge(layer.shape, layer.strides[position])
    return None if strides == contiguous(shape) else (shape, strides)


def reads_same_index(layer: layers.Layer, position: int) -> bool:
    """Return whether each element of the result needs the same element of input `position`."""
    return _find_broadcast(layer, position) is None


def read_operand(tensor: GpuTensor, layer: layers.Layer, position: int, index: Expr) -> Expr:
    """Return what the result's element `index` needs of `tensor`, the input at `position`."""
    k = tensor.kernel
    if broadcast := _find_broadcast(layer, position):
        shape, strides = broadcast
        index = offset(k.unravel_index(index, shape), strides)
    gives_float = isinstance(layer, UnquantisedLayer) and layer.result is DType.FLOAT32
    if gives_float and tensor.dtype == np.int64:
        return k.let(tensor.read_int64_as_float(index))
    return k.let(tensor[index])
