"""Compact int8 kernels for 8- and 16-bit cores; on AVR the weights stay in flash.

A *filter* is one output channel's weights, with its bias and scale.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.masked_fields import mask_fields
from tinymlaas.compiler.kernels.common.templates import render_body, render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, DepthwiseLayer, LutLayer
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.packers.small_cores import pack_filters

MAX_OBJECT_BYTES = 32_767  # the largest array in 16-bit C; no AVR has more internal RAM
_NUMBER_BYTES = 9  # a filter's bias, multiplier and shift


def look_up(layer: LutLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the generic kernel of a lookup table, which on an AVR stays in flash."""
    is_far = bool(context.traits.flash)
    code = render_kernel(
        "activation/table_s8.c.j2", layer, prefix, in_place=True, updatable=context.updatable
    )
    return replace(code, constants=tuple(replace(c, far=is_far) for c in code.constants))


def weighted_kernel(
    layer: ConvLayer | DepthwiseLayer | DenseLayer, prefix: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel of an int8 layer with weights; None for a convolution in groups."""
    is_far = bool(context.traits.flash)
    # In an updatable module, `masked` has C expressions that read its trained scalars from
    # `numbers`.
    masked, numbers = mask_fields(layer, prefix, context)
    if isinstance(layer, DenseLayer):  # each row of inputs is an image of one pixel
        channels, depth = layer.weights.shape
        convolution = ConvLayer(
            input_shape=(layer.batch, 1, 1, depth),
            output_shape=(layer.batch, 1, 1, channels),
            weights=layer.weights[:, None, None],
            bias=layer.bias,
            quant=layer.quant,
        )
        g = geometry_of(convolution)
    else:
        g = geometry_of(layer)
    depthwise = isinstance(layer, DepthwiseLayer)
    taps = layer.weights.size // g.out_channels
    if not depthwise and layer.weights.shape[-1] != g.channels:
        return None  # grouped
    # If one window covers the whole input, it is read there and not copied.
    direct = g.whole and not depthwise
    # The number of filters in one C array, which must not exceed `MAX_OBJECT_BYTES`.
    filters_per_array = (
        g.out_channels if depthwise else max(1, MAX_OBJECT_BYTES // (taps + _NUMBER_BYTES))
    )
    parts = packed_constants(prefix, pack_filters, layer, context, each=filters_per_array)
    facts = {"depthwise": depthwise, "direct": direct, "counts": [len(p.data) for p in parts]}
    return KernelCode(
        prefix,
        render_body("convolution/small_conv_s8.c.j2", name=prefix, layer=masked, g=g, **facts),
        (*(replace(part, far=is_far) for part in parts), *numbers),
        # Scratch holds one window, and for a depthwise layer also one channel of the image.
        scratch_bytes=0 if direct else taps + (g.height * g.width if depthwise else 0),
        in_place=g.output_fits if depthwise else g.pointwise and not direct,
        library=("nn_filters_s8.c",),
    )


def stored_points_kernel(
    layer: DistanceLayer | SvmLayer, prefix: str, context: KernelContext
) -> KernelCode | None:
    """Return the SVM or nearest-neighbour kernel with its training vectors kept in AVR flash."""
    if not context.traits.flash:
        return None
    if isinstance(layer, SvmLayer):
        code = replace(
            # With `grows`, room would be reserved for the support vectors of later models.
            render_kernel("classical/svm.c.j2", layer, prefix, grows=False),
            scratch_bytes=layer.scratch_bytes,
        )
    else:
        code = render_kernel("classical/distances.c.j2", layer, prefix)
    if any(c.data.nbytes > MAX_OBJECT_BYTES for c in code.constants):
        return None
    far_names = {f"{prefix}_{suffix}" for suffix in ("points", "vectors", "coefficients")}
    return replace(
        code, constants=tuple(replace(c, far=c.name in far_names) for c in code.constants)
    )
