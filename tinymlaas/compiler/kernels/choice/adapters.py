"""Adapts functions that write kernels to the `Writer` signature, which `table` expects.

A `Writer` takes a layer, the name of its C function and the context. It returns the kernel, or None
if the layer is unsuited. A *specialised* kernel has its layer's shapes as constants.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from math import prod
from typing import Any

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import GenericWriter, KernelContext, Writer
from tinymlaas.compiler.kernels.common.draft import KernelBuilder
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.masked_fields import with_masked_fields
from tinymlaas.compiler.kernels.common.pack import batch_loop
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.convolution import specialised as conv
from tinymlaas.compiler.kernels.dense import specialised as dense
from tinymlaas.compiler.kernels.depthwise import specialised as depthwise
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, Layer
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.layers.features import CameraLayer, FourierLayer, FrontEndLayer, ScaleLayer


@dataclass(frozen=True, eq=False, kw_only=True)
class DenseAsConvolution(ConvLayer):
    """The 1×1 convolution that computes a dense layer, with a pixel for each row of inputs.

    Packers get the `original`, since that is what a retrained model has.
    """

    original: DenseLayer


def as_convolution(write: Writer) -> Writer:
    """Return a writer for dense layers that uses the convolution's kernel `write`."""

    def write_dense(layer: DenseLayer, function: str, context: KernelContext) -> KernelCode | None:
        channels, taps = layer.weights.shape
        convolution = DenseAsConvolution(
            input_shape=(1, 1, layer.batch, taps),
            output_shape=(1, 1, layer.batch, channels),
            weights=layer.weights[:, None, None],
            bias=layer.bias,
            quant=layer.quant,
            original=layer,
        )
        return write(convolution, function, context)

    return write_dense


def with_fused_simd(write: Writer) -> Writer:
    """Wrap the writer of a layer that exists only in programs whose last bits do not matter."""

    def write_fused(layer: Layer, function: str, context: KernelContext) -> KernelCode | None:
        may_fuse = context.switches.allows_fused_multiply_add(context.target.core)
        return write(layer, function, replace(context, fused_simd=may_fuse))

    return write_fused


def masked(write: Writer) -> Writer:
    """Return a writer that in an updatable module hides the trained values from `write`."""
    return partial(with_masked_fields, write)


def cmsis_api(describe_call: Callable[..., CmsisCall]) -> GenericWriter:
    """Return the writer of a call of our own implementation of a CMSIS-NN function."""

    def write(layer: Layer, function: str, context: KernelContext) -> KernelCode:
        return describe_call(layer, function, updatable=context.updatable).code()

    return write


def from_template_with_scratch(template: str) -> GenericWriter:
    """Return the writer of a template whose layer knows its own ``scratch_bytes``."""

    def write(layer: Any, function: str, context: KernelContext) -> KernelCode:
        return replace(render_kernel(template, layer, function), scratch_bytes=layer.scratch_bytes)

    return write


def specialised_dense(layer: DenseLayer, function: str, context: KernelContext) -> KernelCode:
    """Return a dense layer's specialised kernel."""
    return dense.kernel(KernelBuilder.from_layer(layer, function, context), layer.batch)


def specialised_convolution(
    layer: layers.Convolution, prefix: str, context: KernelContext
) -> Iterator[KernelCode]:
    """Return a convolution's specialised kernels for one image, in a loop if it has a batch."""
    g = geometry_of(layer)
    if isinstance(layer, layers.ConvLayer) and g.pointwise:  # treat the batch as one tall image
        g = replace(g, batch=1, height=g.batch * g.height, out_height=g.batch * g.height)
    draft = KernelBuilder.from_layer(
        layer, prefix if g.batch == 1 else f"{prefix}_image", context, g
    )
    kernels: Iterable[KernelCode]
    # If one window covers the `whole` input, a convolution is a dense layer with one row.
    if isinstance(layer, layers.DepthwiseLayer):
        kernels = depthwise.kernels(draft, g)
    else:
        kernels = (
            [dense.kernel(draft, 1)]
            if g.whole
            else conv.kernels(draft, g, small=context.saves_flash)
        )
    if g.batch == 1:
        return iter(kernels)
    # The kernel for one image becomes a helper, which the layer's function calls for each image.
    loop = batch_loop(
        g.batch,
        in_size=prod(layer.input_shape[1:]),
        out_size=prod(layer.output_shape[1:]),
        call=f"{draft.function}({{}}, {{}}, scratch);",
    )
    return (
        replace(k, function=prefix, body=replace(loop, helpers=f"{k.source()}\n")) for k in kernels
    )


# Few models need the kernels below, so they are imported late.


def fourier(layer: FourierLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a Fourier transform."""
    from tinymlaas.compiler.kernels.features.generic import fourier_f32

    return fourier_f32(layer, function, context)


def front_end(layer: FrontEndLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel that extracts features from a signal."""
    from tinymlaas.compiler.kernels.features.generic import front_end_kernel

    return front_end_kernel(layer, function, context)


def scaling(layer: ScaleLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel that scales readings."""
    from tinymlaas.compiler.kernels.features.scale import scale_kernel

    return scale_kernel(layer, function, context)


def camera(layer: CameraLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel that reads a camera's frame."""
    from tinymlaas.compiler.kernels.features.image import camera_preprocessing_kernel

    return camera_preprocessing_kernel(layer, function, context)


def trees(layer: TreesLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a tree ensemble."""
    from tinymlaas.compiler.kernels.classical.trees import tree_ensemble_kernel

    return tree_ensemble_kernel(layer, function, context)
