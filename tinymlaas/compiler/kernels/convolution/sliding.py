"""Float convolutions whose window slides along a row, for a Cortex-M with an FPU.

With a stride of one, neighbouring pixels share most of their inputs. A tile of such pixels loads
each input once for all their windows. That frees registers for a longer tile, so each weight is
also read from flash less often. No window is copied, however few channels it has.

A *tile* is the pixels and output channels whose sums are in registers together. A MAC is a
multiply-accumulate.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.product.float32 import (
    ChannelRange,
    Matmul,
    activation_for_bounds,
    padding_pixel,
    snippets_of,
    sums_pairwise,
    weight_arrays,
)
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.packers.float32 import pack_sliding_conv

# Maps a tile's channels to its maximum number of pixels. The sums, inputs, weights and two
# products must fit the FPU's 32 registers.
_MAX_PIXELS_BY_CHANNELS = {2: 8, 3: 6, 4: 5}
_MIN_TILE_PIXELS = 4
_MAX_TILE_ROW_INPUTS = 11  # inputs in a row of a tile; the pointer to each takes a register
_MAX_INPUT_POINTERS = 36  # input pointers for all rows of a tile, which are kept on the stack
_MAX_ITERATION_MACS = 84  # MACs in one iteration, so that the function fits a code cache of 1 KiB
# Cycles per MAC of the ordinary convolution kernel, in tiles of four pixels and of one pixel.
_PLAIN_CYCLES = 3.5
_SINGLE_CYCLES = 6.5


def kernel(layer: ConvF32Layer, prefix: str, context: KernelContext) -> KernelCode | None:
    """Return the sliding-window float convolution kernel; None if it does not apply or is no
    faster.
    """
    # This kernel sums floats in an order of its own. So it takes no dynamic-range layer (int8
    # weights with `scales`), none that must add in TFLite's order, and none that must add pairwise.
    if layer.scales is not None or layer.in_order or sums_pairwise(layer, context):
        return None
    original_layer = layer
    layer = _transpose_column_to_row(layer)
    channels, _, columns, depth = layer.weights.shape
    # Windows share their inputs only if they are wide, and move by one pixel without dilation.
    if columns == 1 or layer.stride[1] != 1 or layer.dilation[1] != 1:
        return None
    tile = min(
        _candidate_tiles(layer),
        key=lambda candidate: _cycles_per_mac(layer, candidate),
        default=None,
    )
    if tile is None or _cycles_per_mac(layer, tile) > _non_sliding_cycles_per_mac(layer):
        return None
    packer_options = {"block": tile.channels, "columns": columns}
    constants = weight_arrays(prefix, pack_sliding_conv, original_layer, context, **packer_options)
    if any(layer.padding):
        # Pointers to pixels outside of the image point to this pixel of zeros.
        constants += (padding_pixel(prefix, depth),)
    return KernelCode(
        prefix,
        render_body("convolution/sliding_f32.c.j2", name=prefix, layer=layer, p=tile),
        constants,
        # The C function of the product, which covers all blocks of channels from channel 0 on.
        snippets=snippets_of([ChannelRange(tile, 0, channels // tile.channels)], context.traits),
        in_place=layer.residual,
        # A residual is added in place, but the output must not overlap input 0, the image.
        preserved=(0,),
        library=context.traits.library_headers,
    )


def _transpose_column_to_row(layer: ConvF32Layer) -> ConvF32Layer:
    """Transpose a convolution over a one-column image into one over a one-row image.

    The tensors' memory layout does not change. Any other layer is returned unchanged.
    """
    (images, height, width, depth) = layer.input_shape
    (_, out_height, out_width, channels) = layer.output_shape
    if (width, out_width, layer.weights.shape[2], layer.padding[1]) != (1, 1, 1, 0):
        return layer
    return replace(
        layer,
        input_shape=(images, 1, height, depth),
        output_shape=(images, 1, out_height, channels),
        weights=layer.weights.swapaxes(1, 2),
        stride=(1, layer.stride[0]),
        dilation=(1, layer.dilation[0]),
        padding=(0, layer.padding[0], 0, layer.padding[2]),
    )


def _candidate_tiles(layer: ConvF32Layer) -> list[Matmul]:
    """Return the tile sizes (pixels by channels) that fit the FPU's registers and
    the convolution.
    """
    (channels, rows, columns, _) = layer.weights.shape
    width = layer.output_shape[2]
    activation = activation_for_bounds(layer.bounds)
    return [
        # The loop takes 1 input channel in each iteration, so 0 are left over.
        Matmul(pixels, block, 1, 0, activation, layer.residual, indirect=True, columns=columns)
        for block, max_pixels in _MAX_PIXELS_BY_CHANNELS.items()
        for pixels in range(_MIN_TILE_PIXELS, min(max_pixels, width) + 1)
        if block <= channels
        and pixels + columns - 1 <= min(_MAX_TILE_ROW_INPUTS, _MAX_INPUT_POINTERS // rows)
        and pixels * block * columns <= _MAX_ITERATION_MACS
        # Tiles may overlap, unless a residual is added in place.
        and not (layer.residual and (width % pixels or channels % block))
    ]


def _cycles_per_mac(layer: ConvF32Layer, tile: Matmul) -> float:
    """Estimate the cycles per MAC with `tile`, on a Cortex-M4 with flash wait states."""
    depth = layer.input_shape[3]
    (_, _, width, channels) = layer.output_shape
    # One iteration handles one input channel of one window row, and loads `span` inputs.
    span = tile.pixels + tile.columns - 1
    weights = tile.columns * tile.channels
    products = weights * tile.pixels
    # The cycles of one iteration: its MACs, its loads of weights and inputs, and the loop itself.
    iteration_cycles = 2 * products + 3.5 * weights + 2 * span + 5
    # Each window row first loads a pointer to each input, and has 6 cycles of overhead. That is
    # spread over the row's `depth` iterations.
    pointer_cycles = (span + 6) / depth
    # Tiles that overlap compute some results twice.
    computed_results = round_up(width, tile.pixels) * round_up(channels, tile.channels)
    return (iteration_cycles + pointer_cycles) / products * computed_results / (width * channels)


def _non_sliding_cycles_per_mac(layer: ConvF32Layer) -> float:
    """Estimate the cycles per MAC of the ordinary convolution kernel, which does not slide."""
    _, height, width, channels = layer.output_shape
    # The share of the pixels that fill no tile of four, and are computed one by one.
    single_share = height * width % 4 / (height * width)
    # A last block of fewer than four channels is slower. That is priced as one more channel.
    partial_block_factor = 1 + 1 / channels if channels % 4 else 1
    return (
        (1 - single_share) * _PLAIN_CYCLES + single_share * _SINGLE_CYCLES
    ) * partial_block_factor
