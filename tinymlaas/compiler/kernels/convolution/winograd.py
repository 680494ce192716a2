"""3×3 CONV_2D with stride 1 by Winograd's F(2×2, 3×3) (Lavin and Gray, 2016), for the dual MAC.

With twice the usual matrix G all numbers are integers, and the result is exactly four times the
accumulator. Nine int8 weights become sixteen int16. A tile of 2×2 results is computed from 4×4
inputs, with 16 multiplications instead of 36. The kernel works on four tiles at a time.

The dual MAC is the instruction of Arm's DSP extension that adds two products of int16.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import unroll_factor
from tinymlaas.compiler.kernels.common.rescale.scale import any_scale, scale_of
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.layers import ConvLayer
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.packers.int8_dual_mac import lay_out_winograd, pack_winograd

_CHANNELS = range(12, 1024, 4)  # with fewer, the transforms cost what the products save
_SUMS_BYTES = 16 * 8 * 4  # an int32 for each of 16 positions, in four tiles and two channels


def conv(layer: ConvLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the Winograd kernel of a 3×3 convolution; None if unsuited or over the budget."""
    g = geometry_of(layer)
    # The transformed inputs of four tiles take 4 × 16 int16 for each channel.
    # The sums follow them. At a border, their buffer first holds a tile's 4×4 padded input pixels.
    scratch = 128 * g.channels + max(_SUMS_BYTES, 16 * g.channels)
    if (
        context.isa.family is not Family.DSP
        or not _is_supported(g)
        or scratch > context.budget.max_bytes
    ):
        return None
    folded = fold_layer(layer, context)
    # The scale allows for sums that are 2^2 times the accumulator.
    scale = any_scale(2, signed=True) if context.updatable else scale_of(folded, 2)
    if scale is None:  # a scale of 1 or more, for which the direct kernel's sums have more bits
        return None
    if context.updatable:
        # The packer is recorded with the constants, so that an update can run it again.
        constants = pack_int8_constants(function, pack_winograd, folded)
    else:
        # `scale.numbers` has each channel's multiplier, offset and shift.
        stream = lay_out_winograd(folded.weights, scale.bias, scale.numbers)
        constants = (Constant(f"{function}_weights", stream),)
    # The sums take input channels in groups of four. An output row has `across` tiles.
    groups = g.channels // 4
    across = -(-g.out_width // 2)
    sums = render_shared(
        "convolution/winograd_sums.c.j2",
        f"tk_winograd_sums_{g.channels}",
        groups=groups,
        unroll=unroll_factor(groups, 4),
        # The instructions are ordered for a core that can load and multiply in one cycle.
        paired=context.isa.dual_issue,
    )
    source = render_body(
        "convolution/winograd_3x3_s8.c.j2",
        function=function,
        g=g,
        zero=folded.input_zero,
        scale=scale,
        across=across,
        tiles=across * -(-g.out_height // 2),
        product=sums.name,
    )
    snippets = (*dsp_snippets(), sums)
    code = KernelCode(function, source, constants, scratch, snippets=snippets, tier=Tier.WINOGRAD)
    return add_general_fallback(code, folded)


def _is_supported(g: Geometry) -> bool:
    """Return whether the window is a plain 3×3 with stride 1, and the layer is large enough."""
    window = (g.window_height, g.window_width, g.step_y, g.step_x) == (3, 3, 1, 1)
    channels = g.channels in _CHANNELS and g.out_channels % 2 == 0 and g.out_channels >= 8
    window &= (g.dilation_y, g.dilation_x) == (1, 1)
    return window and channels and min(g.out_height, g.out_width) >= 4
