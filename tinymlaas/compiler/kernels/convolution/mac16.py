"""CONV_2D and FULLY_CONNECTED on Xtensa's MAC16 unit, which multiplies while it loads.

The unit takes 16-bit operands, so both are widened into scratch: the inputs of a tile of pixels
once, and then one channel's weights at a time. Weights stay int8 in flash, read once a tile.
Masking is the cheapest way to widen a word of four bytes. It gives x + 128 and 256 × w.

A *column* is the window of one pixel in scratch.
"""

from __future__ import annotations

from functools import partial

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    output_arguments,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.rescale.scale import (
    UNSUITED_SCALE,
    Scale,
    scale_with_fewest_bits,
)
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.convolution.segments import copy_run_snippet
from tinymlaas.compiler.layers import ConvLayer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.mac16 import BITS, pack_mac16

_MAX_TILE_PIXELS = 64  # with so many, widening the weights takes 1/40 of the time of the MACs
_LONG_TAPS = 96  # from here on, a shorter rescaling for ReLUs is not worth a second loop
_MAX_ACCUMULATOR = 1 << 23  # 256 times as much fits the accumulator's low word


def conv(
    layer: ConvLayer, function: str, context: KernelContext, *, in_segment: bool = False
) -> KernelCode | None:
    """Return the Xtensa MAC16 convolution with the largest pixel tile that fits the budget.

    Return None if not even one pixel fits, or if no rescaling is exact. With
    `in_segment`, the layer is the part of `segments.py`.
    """
    g = geometry_of(layer)
    folded = fold_layer(layer, context)
    taps = round_up(folded.weights.shape[1], 4)
    # The rescaling by one multiplication. An updatable module's packer finds its numbers.
    scale = None if context.updatable else scale_with_fewest_bits(folded)
    if isinstance(product := _product_snippet(folded, scale, taps, context), str):
        return context.decline(product)
    # A row of weights follows the columns, and the unit reads one word beyond it.
    # `room` is the number of pixels whose columns fit the scratch.
    room = min((context.budget.max_bytes - 4) // (2 * taps) - 1, _MAX_TILE_PIXELS)
    if room < 1:
        return None
    # Take the fewest tiles that fit, and make them equally long.
    tiles = -(-g.pixels // room)
    tile = -(-g.pixels // tiles)
    # The widening loop reads whole words, so other inputs are first copied side by side.
    direct = g.pointwise and g.channels % 4 == 0
    suffix = "" if g.channels % 4 else "_words"
    copy: tuple[Snippet, ...] = ()
    if in_segment:
        copy = (copy_run_snippet(),)
    elif not direct:
        copy = (render_shared("convolution/copy_s8.c.j2", f"tk_copy{suffix}", suffix=suffix),)
    source = render_body(
        "convolution/fast_mac16_layer.c.j2",
        function=function,
        g=g,
        taps=taps,
        tile=tile,
        direct=direct,
        in_segment=in_segment,
        product=product.name,
        outputs=output_arguments(folded),
        suffix=suffix,
        # `flip` is a mask that is XORed into inputs as they are copied; none is needed here.
        flip=0,
        zero=folded.input_zero if context.updatable else folded.input_zero & 0xFF,
    )
    code = KernelCode(
        function,
        source,
        pack_int8_constants(
            function, pack_mac16, folded, **({"bits": scale.bits} if scale else {})
        ),
        # The tile's columns and one row of weights, as int16, and the word that is read beyond.
        scratch_bytes=2 * taps * (tile + 1) + 4,
        snippets=(
            types_snippet(),
            render_shared("convolution/fast_mac16.c.j2", "tk_mac16"),
            *copy,
            product,
        ),
        in_place=direct,
    )
    return add_general_fallback(code, folded)


def _product_snippet(
    folded: FoldedLayer, scale: Scale | None, taps: int, context: KernelContext
) -> Snippet | str:
    """Return the function that multiplies and rescales, or why the layer does not suit it."""
    render = partial(render_shared, "convolution/fast_mac16_product.c.j2", taps=taps)
    if context.updatable:
        # Later weights are unknown, so assume the largest: 128 each, with inputs of 255.
        long_sums = 255 * 128 * taps >= _MAX_ACCUMULATOR
        has_relu_loop = taps < _LONG_TAPS
        return render(f"tk_mac16_{taps}_any", scale=None, long_sums=long_sums, both=has_relu_loop)
    if scale is None:
        return UNSUITED_SCALE
    weights = folded.weights.astype(np.int64)
    # Inputs are 0 to 255, so a sum is largest if they meet only the weights of one sign.
    max_sum = 255 * max(
        weights.clip(min=0).sum(axis=1).max(), -weights.clip(max=0).sum(axis=1).min()
    )
    long_sums = bool(max_sum >= _MAX_ACCUMULATOR)
    name = f"tk_mac16_{taps}{scale.name}" + "_long" * long_sums
    name += f"_times_{1 << scale.bits}" if scale.bits > BITS else ""
    return render(name, scale=scale, long_sums=long_sums, both=False)
