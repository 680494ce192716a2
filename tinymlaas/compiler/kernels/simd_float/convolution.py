"""Writes the vector kernels of float convolutions and dense layers, with a channel in each lane.

A *plane* is a copy of the input with its padding. A *block* is the pixels whose input stays in the
cache while all weights pass by. Sums keep the order of TFLite's reference kernels, unless they
are pairwise.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import LEFT_OUT_BY_UPDATABLE, KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.convolution.vector import (
    PaddedInput,
    padded_input_layout,
    vector_geometry,
)
from tinymlaas.compiler.kernels.product.float32 import sums_pairwise
from tinymlaas.compiler.kernels.simd_float.formula import Activation
from tinymlaas.compiler.kernels.simd_float.functions import (
    MIN_THREAD_SHARES,
    THREAD_SHARE_MACS,
    make_kernel,
)
from tinymlaas.compiler.kernels.simd_float.product import Loop, Product, Tile, choose_tile
from tinymlaas.compiler.layers.float32 import ConvF32Layer, GroupedConvF32Layer
from tinymlaas.compiler.packers.simd import pack_floats
from tinymlaas.compiler.strides import merge

Convolution = ConvF32Layer | GroupedConvF32Layer

_FIRST_CACHE_FLOATS = 4 << 10  # half of a small first-level cache
_SECOND_CACHE_FLOATS = 32 << 10  # half of a small second-level cache
_MIN_PREFETCHED_WEIGHTS = 16 << 10


@dataclass(frozen=True)
class Blocks:
    """How a layer's work is split: into `count` blocks of `pixels`, the last of which has the rest.

    Each block is computed for `channels` of a group at a time. Threads share the blocks if
    `is_shared`, and the parts of each block if `shares_channels`.
    """

    count: int
    pixels: int
    channels: int
    is_shared: bool = False
    shares_channels: bool = False


def is_suited(layer: Convolution, context: KernelContext) -> bool:
    """Return whether the layer has float weights that can be packed into panels."""
    if context.updatable and isinstance(layer, GroupedConvF32Layer):
        context.decline(LEFT_OUT_BY_UPDATABLE)
        return False
    return layer.scales is None and not layer.int8_weights


def kernel(
    layer: Convolution, function: str, context: KernelContext, activation: Activation | None = None
) -> KernelCode:
    """Return the kernel of a layer that `is_suited`."""
    vectors = simd_set_of(context)
    g = vector_geometry(layer)
    groups = g.channels // layer.weights.shape[3]
    plane = padded_input_layout(g)
    line = g.out_width if len(_list_pixel_loops(g, plane)) > 1 else 0
    tile = choose_tile(vectors, g.pixels, g.out_channels // groups, line=line)
    product = describe_product(layer, g, plane, tile, context).with_wide_tile(vectors)
    blocks = _split_into_blocks(g, product)
    if layer.weights.size >= _MIN_PREFETCHED_WEIGHTS and g.pixels > tile.rows:
        product = replace(product, prefetch_rows=min(blocks.pixels, g.pixels))
    snippet = product.render(vectors)
    body = render_body(
        "simd_float/convolution.c.j2",
        name=function,
        g=g,
        plane=plane,
        product=product,
        multiply=snippet.fastest,
        groups=groups,
        blocks=blocks,
        activation=activation,
    )
    code = make_kernel(
        function,
        body,
        vectors,
        [snippet, activation.snippet if activation else None],
        pack_panels(layer, function, context, tile, groups),
        scratch_floats=plane.size if plane.copied else 0,
        in_place=plane.copied and g.batch == 1,
    )
    return replace(code, preserved=tuple(range(1, body.inputs)))


def describe_product(
    layer: Convolution, g: Geometry, plane: PaddedInput, tile: Tile, context: KernelContext
) -> Product:
    """Return the product that computes one group of the layer from `plane`."""
    depth = layer.weights.shape[3]
    tap_counts = (g.window_height, g.window_width, depth)
    tap_steps = (g.dilation_y * plane.step, g.dilation_x * g.channels, 1)
    return Product(
        tile=tile,
        rows=_list_pixel_loops(g, plane),
        taps=_merge_loops(tap_counts, tap_steps),
        columns=g.out_channels * depth // g.channels,
        result_step=g.out_channels,
        has_bias=True,
        has_residual=layer.residual,
        bounds=layer.bounds,
        is_pairwise=sums_pairwise(layer, context),
    )


def pack_panels(
    layer: Convolution, function: str, context: KernelContext, tile: Tile, groups: int = 1
) -> tuple[Constant, ...]:
    """Return the constants ``weights`` and ``params``. Each group begins with a new panel."""
    options = {"depthwise": False, "runs": 1, "width": tile.columns}
    if groups == 1:
        return packed_constants(function, pack_floats, layer, context, **options)
    size = len(layer.bias) // groups
    group_layers = (
        replace(layer, weights=layer.weights[n : n + size], bias=layer.bias[n : n + size])
        for n in range(0, len(layer.bias), size)
    )
    parts = [packed_constants(function, pack_floats, x, context, **options) for x in group_layers]
    return tuple(
        Constant(arrays[0].name, np.concatenate([array.data for array in arrays]))
        for arrays in zip(*parts, strict=True)
    )


def _list_pixel_loops(g: Geometry, plane: PaddedInput) -> tuple[Loop, ...]:
    steps = (g.step_y * plane.step, g.step_x * g.channels)
    return _merge_loops((g.out_height, g.out_width), steps)


def _merge_loops(counts: tuple[int, ...], steps: tuple[int, ...]) -> tuple[Loop, ...]:
    counts, (steps,) = merge(counts, steps)
    return tuple(zip(counts, steps, strict=True)) or ((1, 1),)


def _split_into_blocks(g: Geometry, product: Product) -> Blocks:
    """Return blocks that fit a cache: the first level if the weights are small, else the second."""
    tile = product.tile
    weights = product.depth * g.out_channels
    cache_floats = _FIRST_CACHE_FLOATS if weights <= _FIRST_CACHE_FLOATS else _SECOND_CACHE_FLOATS
    pixel_floats = min(product.depth * g.out_channels // product.columns, _count_new_inputs(g))
    max_pixels = max(cache_floats // (pixel_floats + g.out_channels), 8 * tile.rows)
    count, pixels = product.split_rows(max(round(g.pixels / max_pixels), 1))
    is_large = weights * g.pixels >= MIN_THREAD_SHARES * THREAD_SHARE_MACS
    if count >= MIN_THREAD_SHARES or not is_large:
        return Blocks(count, pixels, product.columns, is_shared=is_large)
    share = -(-g.out_channels // MIN_THREAD_SHARES)
    channels = min(round_up(share, product.tiles[-1].columns), product.columns)
    return Blocks(count, pixels, channels, shares_channels=channels < g.out_channels)


def _count_new_inputs(g: Geometry) -> int:
    """Return the inputs that one more output pixel reads, if windows overlap."""
    return g.step_y * g.step_x * g.channels
