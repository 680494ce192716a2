"""Says which layers are worth a fast kernel, and finds it."""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.isa import Family, Isa, isa_of
from tinymlaas.compiler.kernels.convolution import fast as conv
from tinymlaas.compiler.kernels.convolution import winograd
from tinymlaas.compiler.kernels.dense import fast as dense
from tinymlaas.compiler.kernels.depthwise import fast as depthwise
from tinymlaas.compiler.kernels.elementwise import fast as add
from tinymlaas.compiler.layers import AddLayer, ConvLayer, DenseLayer, DepthwiseLayer, Layer
from tinymlaas.contract.device import CapabilityClass

_FEWEST_REGISTERS = 8  # of 32 bits


@dataclass(frozen=True)
class Allowance:
    """A kernel may have `most` bytes of scratch, of which `free` do not enlarge the arena."""

    free: int
    most: int
    winograd: bool = False


def is_large(layer: Layer) -> bool:
    """Return whether a fast kernel saves enough cycles to be worth its kilobyte of code."""
    if isinstance(layer, ConvLayer | DepthwiseLayer):
        return layer.weights.size * prod(layer.output_shape[:3]) >= 32_768
    if isinstance(layer, DenseLayer):
        return layer.weights.size >= 8192
    return isinstance(layer, AddLayer) and layer.size >= 512


def fast_kernel(
    layer: Layer, target: CapabilityClass, function: str, allowed: Allowance
) -> KernelCode | None:
    """Return the fast kernel of `layer`; None if it has none on `target`."""
    isa = isa_of(target)
    if isa.registers < _FEWEST_REGISTERS:
        return None
    if isinstance(layer, AddLayer) and isa.family is not Family.MVE:
        return add.add(layer, isa, function)
    if isinstance(layer, DenseLayer) and isa.family is Family.DSP:
        return dense.dense(layer, isa, function)
    if isinstance(layer, ConvLayer | DepthwiseLayer):
        return _image(layer, isa, function, allowed)
    return None


def _image(
    layer: ConvLayer | DepthwiseLayer, isa: Isa, function: str, allowed: Allowance
) -> KernelCode | None:
    batch, _, _, channels = layer.input_shape
    if batch != 1 or layer.dilation != (1, 1) or layer.weights.shape[3] != channels:
        return None
    if isinstance(layer, DepthwiseLayer):
        make = {Family.DSP: depthwise.by_pairs, Family.MVE: depthwise.by_vectors}.get(isa.family)
        return make(layer, function, allowed.most) if make else None
    kernel = winograd.conv(layer, isa, function, allowed.most) if allowed.winograd else None
    return kernel or conv.conv(layer, isa, function, allowed.free, allowed.most)
