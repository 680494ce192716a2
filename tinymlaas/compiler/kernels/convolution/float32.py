"""Writes the kernels of convolutions and dense layers with float32 outputs.

A *tile* is the pixels and channels whose sums are in registers together, and a *tap* is one input
of a window. A *direct* product reads its windows where they lie. A *pairwise* one adds partial sums
in a tree, which loses less precision in a long sum.

An *indirect* product reads them through a pointer to each pixel. A layer that is `in_order` must
add its terms one by one, as TFLite does. `traits.scalar_arm` is a Cortex-M with an FPU but without
vectors of floats.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.kernels.convolution import sliding
from tinymlaas.compiler.kernels.int8_weights.product import dense_kernel
from tinymlaas.compiler.kernels.product.float32 import (
    ChannelRange,
    Matmul,
    activation_for_bounds,
    as_float16,
    choose_tile,
    fit_xtensa_registers,
    padding_pixel,
    snippets_of,
    split_channels,
    sums_pairwise,
    weight_arrays,
)
from tinymlaas.compiler.layers.float32 import ConvF32Layer, GroupedConvF32Layer
from tinymlaas.compiler.packers import compact
from tinymlaas.compiler.packers.float32 import pack_conv

# An indirect product reads each pixel of a window through a pointer. Pixels with few channels are
# faster to copy, and the number of pointers is limited because they lie on the stack.
_MIN_DEPTH = 8
_MAX_POINTERS = 9
# The limits are looser for a grouped convolution, whose groups share the work of finding pointers.
_MIN_GROUP_DEPTH = 2
_MAX_GROUP_POINTERS = 25
_MAX_PAIRWISE_CHANNELS = 4  # channels at a time, each with its partial sums on the stack
_VECTOR_UNROLL = 8  # taps in a turn of Helium's loop
_LARGE = 30_000  # From this many MACs in a layer, a few percent of speed are worth more code.


def _split_into_tiles(tile: Matmul, pixels: int) -> list[tuple[int, int, Matmul]]:
    """Split `pixels` into ranges (start, end, tile): full tiles first, then single pixels."""
    tiled_pixels = pixels - pixels % tile.pixels
    return [(0, tiled_pixels, tile), (tiled_pixels, pixels, replace(tile, pixels=1))]


def _split_into_assembly_tiles(
    tile: Matmul, pixels: int, taps: int, channels: int
) -> list[tuple[int, int, Matmul]]:
    """Split `pixels` into ranges (start, end, tile) for products that are written in assembly.

    These have registers for tiles of five pixels. A single pixel gets an unrolled loop instead.
    """
    if pixels == 1 and taps % 4 == 0 and channels % tile.channels != 1:
        return [(0, 1, replace(tile, unroll=4))]
    # The pixels that go into tiles of five, chosen so that the rest is a multiple of four.
    fives = pixels - 4 * (-pixels % 5)
    if tile.pixels != 4 or fives <= 0:
        return _split_into_tiles(tile, pixels)
    return [(0, fives, replace(tile, pixels=5)), (fives, pixels, tile)]


def _split_into_runs(
    tiles: list[tuple[int, int, Matmul]], channels: int
) -> list[tuple[int, int, list[ChannelRange]]]:
    """Return each range of pixels that is not empty, with the products that cover its channels."""
    return [
        (start, end, split_channels(tile, channels)) for start, end, tile in tiles if start < end
    ]


def _suits_pointers(layer: ConvF32Layer | GroupedConvF32Layer, groups: int) -> bool:
    """Return whether reading the windows through pointers is faster than copying them."""
    _, rows, columns, depth = layer.weights.shape
    if groups > 1:
        return bool(depth >= _MIN_GROUP_DEPTH and rows * columns <= _MAX_GROUP_POINTERS)
    return bool(depth >= _MIN_DEPTH and rows * columns <= _MAX_POINTERS)


def _has_adjacent_windows(layer: ConvF32Layer | GroupedConvF32Layer) -> bool:
    """Return whether each window is a pixel or a whole image, and so follows the one before."""
    window = layer.weights.shape[1:3]
    points = window == layer.stride == (1, 1)
    return not any(layer.padding) and (points or window == layer.input_shape[1:3])


def _list_headers(tile: Matmul, traits: CoreTraits) -> tuple[str, ...]:
    """Return the headers of the kernel library that the product `tile` needs."""
    library = traits.library_headers
    if tile.half:
        library += (compact.HALF_LIBRARY,)
    if tile.pairwise_taps:
        library += ("nn_pairwise.h",)
    if tile.vectors:
        library += ("nn_functions_mve.h",)
    return library


def _adapt_to_core(
    tile: Matmul, traits: CoreTraits, channels: int, adjacent_taps: int, *, in_order: bool
) -> Matmul:
    """Adapt a product of plain floats to Helium's vectors, or to Xtensa's registers."""
    if traits.helium and traits.may_fuse and not in_order and channels >= 4:
        unroll = min(adjacent_taps, _VECTOR_UNROLL)
        tile = replace(tile, vectors=True, unroll=unroll, odd=adjacent_taps % unroll)
    if traits.xtensa_fpu:
        tile = fit_xtensa_registers(tile, traits, in_order=in_order)
    return tile


def conv_f32(
    layer: ConvF32Layer | GroupedConvF32Layer, prefix: str, context: KernelContext
) -> KernelCode:
    """Return the C of a float convolution, computed as a matrix product over its input windows.

    Windows are read in place, through pointers, or from a copy in scratch. Groups are computed
    one after the other, for each tile of pixels.
    """
    layer = unmasked(layer)
    if (
        context.traits.scalar_arm
        and isinstance(layer, ConvF32Layer)
        and not layer.int8_weights
        and (code := sliding.kernel(layer, prefix, context))
    ):
        return code
    groups = layer.input_shape[3] // layer.weights.shape[3]
    direct = groups == 1 and _has_adjacent_windows(layer)
    # Such a layer has int8 weights, and may round its inputs to 16 bits and sum in integers.
    if direct and layer.int16_inputs:
        return dense_kernel(layer, prefix, context)
    return _write_product_kernel(layer, prefix, context, groups=groups, direct=direct)


def _write_product_kernel(
    layer: ConvF32Layer | GroupedConvF32Layer,
    prefix: str,
    context: KernelContext,
    *,
    groups: int,
    direct: bool,
) -> KernelCode:
    """Choose the form of the weights and the tiles of the product, and return its C."""
    channels = len(layer.weights) // groups
    taps = layer.weights[0].size
    # A layer with scales is a dynamic-range layer, which sums integers.
    integer = layer.scales is not None
    images = layer.output_shape[0]
    pixels = prod(layer.output_shape[1:3])
    # Adjacent windows continue across images, so the whole batch is one run of pixels.
    if direct and not integer:
        images, pixels = 1, images * pixels
    depth = layer.weights.shape[3]
    rows = layer.weights.reshape(-1, taps)
    pairwise = sums_pairwise(layer, context)
    # For the objective flash, try smaller forms of the weights: int8, float16 and sparse.
    compacts = not (context.traits.tiled or integer or context.updatable)
    # Scaling the sum instead of each weight may change the last bit.
    may_scale = (compacts or layer.int8_weights) and not (pairwise or layer.in_order)
    int8_factors = compact.factor_int8(rows) if may_scale else None
    # The first of the factors is the weights as int8.
    rows = int8_factors[0] if int8_factors else rows
    stores_float16 = compacts and not int8_factors and compact.fits_float16(rows)
    itemsize = 1 if int8_factors else 2 if stores_float16 else 4
    sparse = (
        compact.encode_sparse(rows, itemsize) if compacts and groups == 1 and not pairwise else None
    )
    # Choose how windows are read, and the size and the options of the product.
    indirect = _suits_pointers(layer, groups) and not (direct or integer or sparse or pairwise)
    tile = choose_tile(context.traits, pixels, depth if indirect else taps, integer=integer)
    if pairwise:
        # One pixel, and one tap in each turn of the loop with none left over.
        tile = Matmul(1, min(tile.channels, _MAX_PAIRWISE_CHANNELS), 1, 0, pairwise_taps=taps)
    tile = replace(
        tile,
        indirect=indirect,
        ending=activation_for_bounds(layer.bounds),
        residual=layer.residual,
        int8=int8_factors is not None,
        half=stores_float16,
        in_order=layer.in_order and context.traits.multiply_add == "fused" and not integer,
        sparse=sparse is not None,
        zero_points=layer.zero_points is not None,
        # With `in_turn`, a sum is multiplied by its channel's scale and then by the input's.
        scaling=("scaled_twice" if layer.in_turn else "scaled") if integer else "",
    )
    sums_plain_floats = not (integer or int8_factors or pairwise)
    if sums_plain_floats:
        tile = _adapt_to_core(
            tile, context.traits, channels, depth if indirect else taps, in_order=layer.in_order
        )
    uses_assembly = bool(context.traits.multiply_add) and sums_plain_floats and not tile.in_order
    if uses_assembly and direct and pixels * rows.size >= _LARGE:
        tiles = _split_into_assembly_tiles(tile, pixels, taps, channels)
    else:
        tiles = _split_into_tiles(tile, pixels)
    runs = _split_into_runs(tiles, channels)
    packer_options = {"block": tile.channels, "groups": groups, "int8": int8_factors is not None}
    weights, bias = weight_arrays(prefix, pack_conv, layer, context, **packer_options)
    # `sparse` has the nonzero weights, and then the gaps between their positions.
    weights = replace(weights, data=sparse[0]) if sparse else weights
    constants = [as_float16(weights) if stores_float16 else weights, bias]
    if sparse:
        constants.append(Constant(f"{prefix}_gaps", sparse[1], far=bool(context.traits.flash)))
    if indirect and any(layer.padding):
        constants.append(padding_pixel(prefix, depth * groups))
    return KernelCode(
        prefix,
        render_body(
            "convolution/conv_f32.c.j2",
            name=prefix,
            layer=layer,
            runs=runs,
            unrolled=context.traits.vfp,
            integer=integer,
            direct=direct,
            indirect=indirect,
            images=images,
            taps=taps,
            groups=groups,
        ),
        tuple(constants),
        # Otherwise a tile's windows are copied, as int16 or as floats.
        scratch_bytes=0 if direct or indirect else tile.pixels * taps * (2 if integer else 4),
        snippets=snippets_of([part for _, _, parts in runs for part in parts], context.traits),
        in_place=layer.residual,
        # A residual is added in place, but the output must not overlap input 0, the image.
        preserved=(0,),
        library=_list_headers(tile, context.traits),
    )
