"""3×3 DEPTHWISE_CONV_2D for the dual MAC, with a channel's weights in registers.

Each channel is first copied into a *plane*: its padded image in scratch, as int16.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.pack import copy_unroll_factor
from tinymlaas.compiler.kernels.common.rescale.scale import (
    UNSUITED_SCALE,
    any_scale,
    scale_with_fewest_bits,
)
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.depthwise.plane import PaddedChannel
from tinymlaas.compiler.layers import DepthwiseLayer
from tinymlaas.compiler.packers.int8_dual_mac import lay_out_depthwise, pack_depthwise

# These limits come from the 12 bits of an instruction's offset. With more channels than
# `_MAX_NEAR_CHANNELS`, offsets do not reach the outputs, so a pointer walks along them.
_MAX_WIDTH = 512
_MAX_NEAR_CHANNELS = 512
_MAX_CHANNELS = 4095


def dsp_3x3_kernel(
    layer: DepthwiseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the 3×3 depthwise kernel for Arm DSP; None if unsuited or over the budget."""
    g = geometry_of(layer)
    plane = PaddedChannel(g, align=2)
    scratch = 2 * plane.width * plane.height
    suits_window = (g.window_height, g.window_width) == (3, 3) and max(layer.stride) <= 2
    suits_window &= layer.dilation == (1, 1)
    if not suits_window or scratch > context.budget.max_bytes:
        return None
    if g.channels != g.out_channels:
        return context.decline("it has a depth multiplier")
    if g.channels > _MAX_CHANNELS or plane.width > _MAX_WIDTH:
        return context.decline(
            f"it has over {_MAX_CHANNELS:,} channels, or is over {_MAX_WIDTH} wide"
        )
    folded = fold_layer(layer, context)
    # The kernel's sums are scaled by 2^2 or more, which lets one multiplication requantise them.
    scale = any_scale(2, signed=None) if context.updatable else scale_with_fewest_bits(folded)
    if scale is None:
        return context.decline(UNSUITED_SCALE)
    if context.updatable:
        # The packer is recorded with the constants, so that an update can run it again.
        constants = pack_int8_constants(function, pack_depthwise, folded)
    else:
        # `scale.numbers` has each channel's multiplier, offset and shift.
        stream = lay_out_depthwise(folded.weights, scale.bias, scale.numbers, scale.bits)
        constants = (Constant(f"{function}_weights", stream),)
    has_far_offsets = g.channels > _MAX_NEAR_CHANNELS
    name = (
        f"tk_depthwise_3x3_stride_{g.step_y}x{g.step_x}_width_{plane.width}"
        f"_to_{g.out_height}x{g.out_width}x{g.channels}{scale.name}"
    )
    name += f"_times_{1 << scale.bits}" if scale.bits > 2 else ""
    source = render_body(
        "depthwise/fast_3x3_s8.c.j2",
        function=function,
        g=g,
        plane=plane,
        zero=folded.input_zero,
        unroll=copy_unroll_factor(g.width),
        rows=name,
    )
    code = KernelCode(
        function=function,
        body=source,
        constants=constants,
        scratch_bytes=scratch,
        snippets=(
            *dsp_snippets(),
            render_shared(
                "depthwise/fast_3x3_rows.c.j2",
                name,
                g=g,
                plane=plane,
                scale=scale,
                far=has_far_offsets,
            ),
        ),
        # A channel is copied before its results are written, so they may take its place.
        in_place=g.output_fits,
    )
    return add_general_fallback(code, folded)
