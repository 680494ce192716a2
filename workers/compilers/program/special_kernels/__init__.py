"""Writes int8 kernels for a single layer: its shapes, weights and scales are constants in the C.

`specialise` returns None if a layer has no special kernel on a target. The caller then uses a
generic kernel. Files that begin with ``dsp_`` are for Arm's 16-bit dual MAC, with ``mve_`` for
Helium vectors, and with ``plain_`` for all other cores.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.workers.compilers.program.c_code import KernelCode
from tinymlaas.workers.compilers.program.layers import (
    AddLayer,
    ConvLayer,
    DenseLayer,
    DepthwiseLayer,
    PoolLayer,
)
from tinymlaas.workers.compilers.program.special_kernels import (
    add,
    dsp_conv,
    dsp_dense,
    dsp_depthwise,
    mve_add,
    mve_conv,
    mve_dense,
    mve_depthwise,
    plain_conv,
    plain_depthwise,
    pool,
)
from tinymlaas.workers.compilers.program.special_kernels.geometry import geometry_of
from tinymlaas.workers.compilers.program.special_kernels.isa import Family, Isa, isa_of
from tinymlaas.workers.compilers.program.special_kernels.kernel_options import KernelOptions
from tinymlaas.workers.compilers.program.special_kernels.pack import per_image

Special = ConvLayer | DepthwiseLayer | DenseLayer | PoolLayer | AddLayer


def specialise(
    layer: Special, target: CapabilityClass, prefix: str, options: KernelOptions | None = None
) -> KernelCode | None:
    """Return the C of `layer` for `target`, its names beginning with `prefix`, or None."""
    isa, options = isa_of(target), options or KernelOptions()
    if isinstance(layer, ConvLayer | DepthwiseLayer):
        return _images(layer, isa, prefix, options)
    if isinstance(layer, DenseLayer):
        return _dense(layer, isa, prefix, options)
    if isinstance(layer, PoolLayer):
        return pool.pool(layer, prefix)
    if isa.family is Family.MVE:
        return mve_add.add(layer, prefix)
    return add.add(layer, isa, prefix)


def _dense(layer: DenseLayer, isa: Isa, prefix: str, options: KernelOptions) -> KernelCode | None:
    if isa.family is Family.MVE:
        return mve_dense.dense(layer, isa, prefix)
    if isa.family is Family.DSP:
        return dsp_dense.dense(layer, isa, prefix, options)
    return plain_conv.dense(layer, isa, prefix)


def _images(
    layer: ConvLayer | DepthwiseLayer, isa: Isa, prefix: str, options: KernelOptions
) -> KernelCode | None:
    if isinstance(layer, ConvLayer) and geometry_of(layer).pointwise:
        layer = _one_image(layer)
    batch = layer.input_shape[0]
    inner = prefix if batch == 1 else f"{prefix}_image"
    kernel = _image(layer, isa, inner, options)
    if kernel is None or batch == 1:
        return kernel
    sizes = prod(layer.input_shape[1:]), prod(layer.output_shape[1:])
    return per_image(kernel, prefix, batch, *sizes)


def _one_image(layer: ConvLayer) -> ConvLayer:
    """Return a pointwise layer with the images of its batch as one image."""
    batch, height, width, channels = layer.input_shape
    return replace(
        layer,
        input_shape=(1, batch * height, width, channels),
        output_shape=(1, batch * height, width, layer.output_shape[3]),
    )


def _image(
    layer: ConvLayer | DepthwiseLayer, isa: Isa, function: str, options: KernelOptions
) -> KernelCode | None:
    if isinstance(layer, ConvLayer):
        if layer.weights.shape[3] != layer.input_shape[3]:
            return None  # grouped
        if geometry_of(layer).whole:
            rows = layer.weights.reshape(layer.weights.shape[0], -1)
            return _dense(DenseLayer(1, rows, layer.bias, layer.quant), isa, function, options)
        kernel = mve_conv.conv(layer, isa, function, options) if isa.family is Family.MVE else None
        if kernel is None and isa.family is not Family.PLAIN:
            kernel = dsp_conv.conv(layer, isa, function, options)
        return kernel or plain_conv.conv(layer, isa, function, options)
    special = {Family.MVE: mve_depthwise.depthwise, Family.DSP: dsp_depthwise.depthwise}
    kernel = None
    if isa.family in special:
        kernel = special[isa.family](layer, isa, function, options)
    return kernel or plain_depthwise.depthwise(layer, isa, function, options)
