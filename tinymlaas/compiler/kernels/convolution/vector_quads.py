"""Convolutions and dense layers with int8 weights, for processors that may have dot products.

A module has a kernel for each tier of processor, and they all read the same weights: blocks of
sixteen channels, in which four taps of each channel follow each other.

A *tier* is one level of SIMD support, such as AVX2 or AVX-512 VNNI. A *quad* is four adjacent taps,
and the *plane* the padded copy of the input in scratch. A *dynamic* layer's input was quantised at
run time; it has the same sums, and scales them to floats.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import pack_int8_constants
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.common.vectors import (
    ANY_SCALE_HEADER,
    DotProductSet,
    Tier,
    simd_set_of,
)
from tinymlaas.compiler.kernels.convolution.quad_pairs import list_quad_pairs
from tinymlaas.compiler.kernels.convolution.vector import (
    ALIGNING,
    PaddedInput,
    count_scales,
    finish_for_simd,
    fold_for_simd,
    padded_input_layout,
    pixels_per_thread_chunk,
    vector_geometry,
    write_bounds,
)
from tinymlaas.compiler.layers import ConvLayer, DenseLayer
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.packers.simd import (
    QUAD_BLOCK,
    pack_dynamic_quads,
    pack_quads,
    simd_requantisation,
)
from tinymlaas.models.arrays import Array

DynamicForm = Literal["scaled", "in_turn", "zero_points"]  # see the fields of `ConvolutionF32`

_MIN_PAIRED_PIXELS = 16  # a smaller layer waits for its weights, and reads them faster in order
_MAX_TILE_PIXELS = 8  # each takes a register for its address
# A thread's share is a multiple of this many pixels, which make whole tiles in every tier.
_WHOLE_TILES = 24
_PIXEL_BYTES = 12  # of an ``nn_pixel``


@dataclass(frozen=True)
class DotProductKernel:
    """A dot-product convolution function (``vector_quads.c.j2``) for one SIMD `tier`.

    Its tile is `pixels` by `vectors` of channels. With `any_scale` it requantises in more steps,
    which suit every sum and scale. With a `dynamic` form, its results are floats.
    """

    tier: Tier
    pixels: int
    vectors: int
    any_scale: bool = False
    dynamic: DynamicForm | None = None

    @property
    def name(self) -> str:
        """The name of the dot-product convolution's C function."""
        form = "quads_any" if self.any_scale else "quads"
        form += f"_{self.dynamic}" if self.dynamic else ""
        return f"{self.tier.name}_conv_{self.pixels}x{self.vectors * self.tier.lanes}_{form}"


def _choose_dot_product_tile(tier: Tier, pixels: int, channels: int) -> DotProductKernel:
    """Choose the tile of a dot-product convolution that needs the fewest multiplications
    and loads.
    """
    # The scalar tier computes one pixel, and one whole block of channels.
    if tier.lanes == 1:
        return DotProductKernel(tier, 1, QUAD_BLOCK)
    # A width counts vectors of channels. The registers hold `tier.sums` vectors of sums and
    # `tier.weights` of weights. Loading a vector of weights takes `tier.load` instructions.
    widths = [n for n in (1, 2, 4) if round_up(channels, QUAD_BLOCK) % (n * tier.lanes) == 0]
    if tier.paired:  # a list of pairs is for one whole block
        widths = [QUAD_BLOCK // tier.lanes]
    tiles = [(min(tier.sums // n, _MAX_TILE_PIXELS), n) for n in widths if n <= tier.weights]
    tiles += [(1, n) for n in widths]

    def cost(tile: tuple[int, int]) -> int:
        rows, n = tile
        # Each division rounds up by negation, and the two minus signs cancel. So this is the number
        # of tiles, times a tile's multiplications and loads.
        return -pixels // rows * (-channels // (n * tier.lanes)) * (rows * n + rows + tier.load * n)

    return DotProductKernel(tier, *min(tiles, key=cost))


def _choose_tiers(
    dots: DotProductSet, stored: Sequence[Constant], g: Geometry, context: KernelContext
) -> tuple[tuple[Tier, ...], list[Array]]:
    """Return the tiers for a layer with the constants `stored`, and any lists that they read."""
    if dots.paired is None or context.updatable or g.pixels < _MIN_PAIRED_PIXELS:
        return dots.tiers, []
    (weights,) = (array.data for array in stored if array.name.endswith("_weights"))
    if (pairs := list_quad_pairs(weights, g.out_channels)) is None:
        return dots.tiers, []
    *faster, _, scalar = dots.tiers
    return (*faster, dots.paired, scalar), [pairs]


def kernel(
    layer: ConvLayer | DenseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the int8 dot-product kernel of a layer; None for groups."""
    if (dots := simd_set_of(context).dots) is None:
        return None
    g = vector_geometry(layer)
    if (
        layer.weights.shape[-1] != g.channels
        or (folded := fold_for_simd(layer, g, context)) is None
    ):
        return None
    # In an updatable module the packer checks the scales, and selects the general routine.
    any_scale = not context.updatable and simd_requantisation(folded) is None
    options = {"runs": _count_runs(g), "offset": dots.offset}
    options |= {"modest": False} if any_scale else {}
    stored = pack_int8_constants(function, pack_quads, folded, **options)
    bounds = write_bounds(folded.low, folded.high)
    code = _write_layer(
        function, context, dots, g, stored, any_scale=any_scale, folded=folded, bounds=bounds
    )
    code = replace(code, library=(*code.library, *[ANY_SCALE_HEADER] * any_scale))
    return finish_for_simd(code, folded, context)


def dynamic_kernel(layer: ConvF32Layer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the dot-product kernel of a layer whose input is quantised at run time."""
    if (dots := simd_set_of(context).dots) is None or layer.scales is None:
        return None
    g = vector_geometry(layer)
    stored = packed_constants(function, pack_dynamic_quads, layer, context, runs=_count_runs(g))
    form: DynamicForm = "in_turn" if layer.in_turn else "scaled"
    if layer.zero_points is not None:  # only ONNX has them, and it never scales in turn
        form = "zero_points"
    # In scratch, each output pixel's ``nn_pixel`` follows the plane of int16.
    first_pixel = -(-2 * _plan_padded_input(g, is_dynamic=True).size // _PIXEL_BYTES)
    code = _write_layer(
        function,
        context,
        dots,
        g,
        stored,
        dynamic=form,
        folded=None,
        bounds=write_bounds(*layer.bounds),
        scales=count_scales(layer, g),
        first_pixel=first_pixel,
    )
    return replace(
        code,
        scratch_bytes=(first_pixel + g.pixels) * _PIXEL_BYTES + ALIGNING,
        preserved=(1,),  # the scales
        library=(*code.library, "nn_dynamic.h"),
    )


def _count_runs(g: Geometry) -> int:
    """Return the runs of adjacent inputs in a window: its rows, or if dilated its pixels."""
    return g.window_height * (g.window_width if g.dilation_x > 1 else 1)


def _count_run_taps(g: Geometry) -> int:
    return g.channels * (1 if g.dilation_x > 1 else g.window_width)


def _plan_padded_input(g: Geometry, *, is_dynamic: bool) -> PaddedInput:
    """Return the plane's layout. A dynamic layer's int16 are copied only if they need margins."""
    # The rest of a run's last quad is read, but unused.
    return padded_input_layout(g, -_count_run_taps(g) % 4, copied=not is_dynamic)


def _write_layer(
    function: str,
    context: KernelContext,
    dots: DotProductSet,
    g: Geometry,
    stored: Sequence[Constant],
    *,
    any_scale: bool = False,
    dynamic: DynamicForm | None = None,
    **template_values: object,
) -> KernelCode:
    """Return a layer that calls the processor's best kernel on the constants `stored`."""
    tiers, pair_lists = _choose_tiers(dots, stored, g, context)
    kernels = [_choose_dot_product_tile(tier, g.pixels, g.out_channels) for tier in tiers]
    kernels = [replace(k, any_scale=any_scale, dynamic=dynamic) for k in kernels]
    depth = _count_run_taps(g)
    plane = _plan_padded_input(g, is_dynamic=dynamic is not None)
    # Where each quad of a window begins in the plane.
    offsets = [
        y * g.dilation_y * plane.step + x * g.dilation_x * g.channels + quad_start
        for y in range(g.window_height)
        for x in range(_count_runs(g) // g.window_height)
        for quad_start in range(0, depth, 4)
    ]
    weight_count = _count_runs(g) * depth * g.out_channels
    return KernelCode(
        function,
        render_body(
            "convolution/vector_quads_layer.c.j2",
            name=function,
            updatable=context.updatable,
            g=g,
            plane=plane,
            quads=len(offsets),
            flip=dots.offset,  # is added to inputs that stay bytes, to make them unsigned
            kernels=kernels,
            share=pixels_per_thread_chunk(g, weight_count, _WHOLE_TILES),
            **template_values,
        ),
        (
            # A `lined` array begins at a cache line.
            *(replace(array, lined=array.name.endswith("_weights")) for array in stored),
            Constant(
                f"{function}_offsets",
                np.concatenate([offsets, *pair_lists], dtype=np.int32),
                fixed=not pair_lists,
            ),
        ),
        # The plane as int16, and the bytes that may be skipped to align it.
        scratch_bytes=2 * plane.size + ALIGNING,
        snippets=tuple(
            render_shared("convolution/vector_quads.c.j2", k.name, k=k) for k in kernels
        ),
        in_place=plane.copied,
        library=(dots.header, "nn_vector.h"),
    )
