"""Writes the kernels of depthwise convolutions with float32 outputs.

`traits.vfp` is set on a core with Arm's FPU. `traits.multiply_add` names the multiply-add that is
written in assembly, if any. A kernel's `width` is the number of channels that it computes together.
"""

from __future__ import annotations

from math import ceil, prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.kernels.product.float32 import weight_arrays
from tinymlaas.compiler.layers.float32 import DepthwiseF32Layer
from tinymlaas.compiler.packers.float32 import pack_depthwise

_REGISTERS = 28  # for the weights, biases, inputs and sums; products and bounds take the others
# Helium's vectors hold four floats. Sums take four of its registers, and leave four for operands.
_LANES = 4
_MAX_VECTORS = 4
_MIN_OUTPUT_PIXELS = 9  # with fewer output pixels, keeping the weights in registers does not pay


def depthwise_f32(layer: DepthwiseF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return a depthwise convolution that computes neighbouring channels together."""
    layer = unmasked(layer)
    channels = layer.output_shape[3]
    # A layer with scales is a dynamic-range layer: int8 weights, and quantised inputs.
    sums_integers = layer.scales is not None
    # Channels are computed together only without a depth multiplier.
    groups_channels = context.traits.tiled and channels == layer.input_shape[3]
    if (
        groups_channels
        and not sums_integers
        and (code := _weights_in_registers_kernel(layer, prefix, context))
    ):
        return code
    if groups_channels and not sums_integers and context.traits.helium and channels >= _LANES:
        return _helium_kernel(layer, prefix, context)
    # Sums of integers or of software floats use the core's few general registers.
    max_width = 1 if not groups_channels else 4 if sums_integers or context.traits.soft_float else 8
    width = next(n for n in range(max_width, 0, -1) if channels % n == 0)
    facts: dict[str, object] = {
        "integer": sums_integers,
        "width": width,
        "vfp": context.traits.vfp and not sums_integers,
    }
    # The compiler flags decide on fused multiply-add: a later dynamic-range layer may forbid it.
    unfused = context.traits.multiply_add == "unfused" and not sums_integers and width > 1
    facts["assembly"] = "unfused" if unfused else ""
    source = render_body(
        "depthwise/depthwise_f32.c.j2",
        name=prefix,
        layer=layer,
        flash=context.traits.flash,
        **facts,
    )
    constants = weight_arrays(prefix, pack_depthwise, layer, context, block=width)
    return KernelCode(prefix, source, constants, library=context.traits.library_headers)


def _helium_kernel(layer: DepthwiseF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel for Helium, which computes up to four vectors of channels at a time."""
    channels = layer.output_shape[3]
    width = ceil(channels / ceil(channels / (_MAX_VECTORS * _LANES)))  # blocks overlap least
    source = render_body("depthwise/helium_f32.c.j2", name=prefix, layer=layer, width=width)
    constants = weight_arrays(prefix, pack_depthwise, layer, context, block=channels)
    return KernelCode(
        prefix, source, constants, includes=HELIUM, library=context.traits.library_headers
    )


def _weights_in_registers_kernel(
    layer: DepthwiseF32Layer, prefix: str, context: KernelContext
) -> KernelCode | None:
    """Return a kernel that keeps the weights of two or four channels in FPU registers.

    It passes over the image once for each group of channels, which does not suit a core with a data
    cache. Returns None if the core is unsuited, the image is small, or the weights do not fit.
    """
    channels = layer.output_shape[3]
    taps = prod(layer.weights.shape[1:3])
    # Besides its weights, a channel takes a register each for its bias, its input and its sum.
    widths = [n for n in (4, 2) if channels % n == 0 and n * (taps + 3) <= _REGISTERS]
    few = prod(layer.output_shape[1:3]) < _MIN_OUTPUT_PIXELS
    if context.traits.multiply_add != "unfused" or few or not widths:
        return None
    source = render_body("depthwise/resident_f32.c.j2", name=prefix, layer=layer, width=widths[0])
    constants = weight_arrays(prefix, pack_depthwise, layer, context, block=widths[0])
    return KernelCode(prefix, source, constants, library=context.traits.library_headers)
