"""Selects a layer's kernel for the ESP32-S3's vector unit (PIE)."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.declines import decline
from tinymlaas.compiler.kernels.common.updatable import ORIGINAL
from tinymlaas.compiler.kernels.convolution import pie as convolution
from tinymlaas.compiler.kernels.convolution.grouped import count_groups
from tinymlaas.compiler.kernels.depthwise import pie as depthwise
from tinymlaas.compiler.kernels.elementwise import pie as elementwise
from tinymlaas.compiler.kernels.pooling import pie as pooling
from tinymlaas.compiler.layers import (
    AddLayer,
    ConvLayer,
    DenseLayer,
    DepthwiseLayer,
    Layer,
    PoolLayer,
)

_MIN_MACS = 512  # these kernels gain more than scalar ones, and layers share most of their code
_MIN_CHANNEL_MACS = 8  # of a depthwise layer; fewer do not repay the calls for eight channels
_MIN_CHANNELS = 3  # with fewer, and few taps, most of the rescaling is in vain
_MIN_TAPS_OF_FEW_CHANNELS = 32


def is_worth_vector_kernel(layer: Layer, macs: int) -> bool:
    """Return whether a layer with only `macs` multiply-accumulates gains from the vector unit."""
    if isinstance(layer, DepthwiseLayer):
        return macs >= _MIN_MACS and _count_channel_macs(layer) >= _MIN_CHANNEL_MACS
    plain = isinstance(layer, ConvLayer | DenseLayer) and count_groups(layer) == 1
    return plain and macs >= _MIN_MACS


def _count_channel_macs(layer: DepthwiseLayer) -> int:
    return prod(layer.output_shape[1:3]) * prod(layer.weights.shape[1:3])


def kernel(layer: Layer, function: str, free: int, most: int) -> KernelCode | None:
    """Return the kernel of `layer` for the vector unit, or None if it has none.

    It uses at most `most` bytes of scratch, of which `free` do not enlarge the arena.
    """
    if isinstance(layer, AddLayer):
        return elementwise.add(layer, function)
    if isinstance(layer, PoolLayer):
        return pooling.max_pool(layer, function)
    if isinstance(layer, DenseLayer):
        channels, taps = layer.weights.shape
        shapes = (1, 1, layer.batch, taps), (1, 1, layer.batch, channels)
        dense = layer
        layer = ConvLayer(*shapes, dense.weights[:, None, None], dense.bias, dense.quant)
        vars(layer)[ORIGINAL] = dense  # which is what its packer gets
    if not isinstance(layer, ConvLayer | DepthwiseLayer) or count_groups(layer) > 1:
        return None
    return _convolution_kernel(layer, function, free, most)


def _convolution_kernel(
    layer: ConvLayer | DepthwiseLayer, function: str, free: int, most: int
) -> KernelCode | None:
    if layer.input_shape[0] != 1:
        return decline("it has a batch")
    if isinstance(layer, DepthwiseLayer):
        return depthwise.kernel(layer, function, free, most)
    idle = len(layer.weights) < _MIN_CHANNELS and layer.weights[0].size < _MIN_TAPS_OF_FEW_CHANNELS
    if idle:
        return decline(f"it has fewer than {_MIN_CHANNELS} output channels, and few inputs")
    return convolution.conv(layer, function, free, most)
