"""Writes 3×3 float convolutions by Winograd's F(4×4, 3×3), with a quarter of the multiplications.

Each *patch* of 6×6 inputs gives 4×4 outputs. Patches and filters are transformed to 36 *points*,
each of which is a matrix product over the channels; see Lavin and Gray, "Fast algorithms for
convolutional neural networks". The filters are transformed at run time. So the module is no larger,
deep layers read a quarter as much memory, and the direct convolution can share the weights.

That direct convolution takes every input which the transforms would spoil; see
``nn_winograd_check.h``. What counts as spoilt depends on the layer's `Sensitivity`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import lcm

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.vectors import SimdSet, simd_set_of
from tinymlaas.compiler.kernels.convolution.vector import padded_input_layout
from tinymlaas.compiler.kernels.simd_float.convolution import describe_product, pack_panels
from tinymlaas.compiler.kernels.simd_float.formula import Activation
from tinymlaas.compiler.kernels.simd_float.functions import (
    CACHE_LINE_FLOATS,
    MIN_THREAD_SHARES,
    THREAD_SHARE_MACS,
    Function,
    make_kernel,
    render_function,
    widen_header,
)
from tinymlaas.compiler.kernels.simd_float.product import (
    Product,
    Tile,
    choose_tile,
    estimate_tap_cost,
    list_tiles,
)
from tinymlaas.compiler.layers.float32 import ConvF32Layer, Sensitivity
from tinymlaas.targets.cores import record_of

_PATCH_OUTPUTS = 4  # along each axis
_LINE = 6
_POINTS = _LINE * _LINE
# What the transform of one vector costs, in multiply-adds of vectors.
_INPUT_COST = 260
_OUTPUT_COST = 200
_FILTER_COST = 90
_CALL_COST = 30  # of one tile of a product, apart from its taps
_MAX_COST_SHARE = 0.85  # of the direct convolution's
_BLOCK_FLOATS = 48 << 10  # of transformed patches: they stay in the second-level cache
_MIN_BLOCK_PATCHES = 24
_MAX_ONE_BLOCK_PATCHES = 64
_CHUNK_CHANNELS = 64
_MAX_WIDE_COLUMNS = 32  # the transformed filters of a wider panel leave the first-level cache
_DIRECT_ROWS = 4  # that convolution seldom runs, so its code is kept short
# An input times a weight, up to which the transforms' rounding errors are too small to matter.
_HARMLESS_PRODUCT = 64.0
# Beyond that, how many times larger one pixel may be than another. The second limit holds for all
# inputs of a layer whose small values matter.
_MAX_CONTRAST = 256.0
_MAX_SENSITIVE_CONTRAST = 64.0
_MAX_WEIGHT = 1e15


@dataclass(frozen=True)
class Plan:
    """How a layer is split, and where its buffers lie in scratch; all sizes count floats.

    With one block, each panel of filters is transformed just before its use, `chunk` input channels
    at a time, and threads share the panels. Otherwise all filters are transformed first, and
    threads share the blocks.

    Attributes:
        tile: The tile of the products. Its columns are a panel of transformed filters.
        patch_columns: The patches in a row of the image.
        patches: The patches of the image.
        block: The patches that are transformed at a time.
        blocks: The number of blocks.
        depth: The input channels, rounded up to whole vectors.
        chunk: The input channels of one product.
        panels: The number of panels of filters.
        parts: How many threads may work at once, each with buffers of its own.
        input_step: The distance between two points of the transformed patches.
        filter_step: The same for the transformed filters of a panel.
        sum_step: The same for the products.
    """

    tile: Tile
    patch_columns: int
    patches: int
    block: int
    blocks: int
    depth: int
    chunk: int
    panels: int
    parts: int
    input_step: int
    filter_step: int
    sum_step: int

    @property
    def input_floats(self) -> int:
        """The size of all buffers for transformed patches."""
        return _POINTS * self.input_step * (self.parts if self.blocks > 1 else 1)

    @property
    def filter_floats(self) -> int:
        """The size of all buffers for transformed filters."""
        return self.filter_step * (_POINTS * self.panels if self.blocks > 1 else _LINE * self.parts)

    @property
    def floats(self) -> int:
        """The size of all buffers. Those for the products are the last."""
        return self.input_floats + self.filter_floats + _POINTS * self.sum_step * self.parts


@dataclass(frozen=True)
class Form:
    """A layer's `plan` for the vectors whose operations have this `prefix`, and its C functions."""

    prefix: str
    plan: Plan
    transform_filters: Function
    multiply: Function


def kernel(
    layer: ConvF32Layer, function: str, context: KernelContext, activation: Activation | None = None
) -> KernelCode | None:
    """Return the kernel; None if the layer is unsuited, or the direct convolution is as fast."""
    vectors = simd_set_of(context)
    g = geometry_of(layer)
    window = (g.window_height, g.window_width, g.step_y, g.step_x, g.dilation_y, g.dilation_x)
    if window != (3, 3, 1, 1, 1, 1) or g.channels < vectors.lanes or not _is_allowed(context):
        return None
    # The check of each image sees neither the zeros that weights make, nor windows of padding.
    if Sensitivity.ZEROS in layer.sensitivity or (layer.sensitivity and max(layer.padding) >= 3):
        return None
    patches = -(-g.out_height // _PATCH_OUTPUTS) * -(-g.out_width // _PATCH_OUTPUTS)
    tile = min(list_tiles(vectors, patches), key=lambda x: _estimate_cost(vectors, g, patches, x))
    direct_tile = choose_tile(vectors, g.pixels, g.out_channels, line=g.out_width)
    direct_cost = 9 * g.channels * estimate_tap_cost(vectors, direct_tile, g.pixels, g.out_channels)
    if _estimate_cost(vectors, g, patches, tile) > _MAX_COST_SHARE * direct_cost:
        return None
    largest_weight = float(np.abs(layer.weights).max())
    if not 1 / _MAX_WEIGHT < largest_weight < _MAX_WEIGHT:
        return None
    forms = [_render_form("vec", vectors, g, _make_plan(vectors, g, patches, tile), tile.columns)]
    headers = []
    if wide_plan := _make_wide_plan(vectors, g, patches, tile.columns):
        forms.insert(0, _render_form("wide", vectors, g, wide_plan, tile.columns))
        headers.append(widen_header("nn_winograd.h"))
    depth = max(form.plan.depth for form in forms)
    whole_patches = replace(
        g,
        out_height=round_up(g.out_height, _PATCH_OUTPUTS),
        out_width=round_up(g.out_width, _PATCH_OUTPUTS),
    )
    plane = padded_input_layout(whole_patches, depth - g.channels, copied=True)
    # The weights have the taps of each channel together, so that they are read as one stream.
    short_tile = replace(tile, rows=min(tile.rows, _DIRECT_ROWS))
    direct = describe_product(layer, g, plane, short_tile, context)
    taps = ((g.channels, 1), (3, plane.step), (3, g.channels))
    convolve = replace(direct, taps=taps).render(vectors)
    by_channel = replace(layer, weights=layer.weights.transpose(0, 3, 1, 2))
    is_sensitive = Sensitivity.SMALL_VALUES in layer.sensitivity
    body = render_body(
        "simd_float/winograd.c.j2",
        name=function,
        layer=layer,
        g=g,
        plane=plane,
        forms=forms,
        stored_columns=tile.columns,
        convolve=convolve.name,
        harmless_input=0.0 if is_sensitive else _HARMLESS_PRODUCT / largest_weight,
        max_contrast=_MAX_SENSITIVE_CONTRAST if is_sensitive else _MAX_CONTRAST,
        activation=activation,
    )
    functions = [x for form in forms for x in (form.transform_filters, form.multiply)]
    buffer_floats = max(form.plan.floats for form in forms)
    code = make_kernel(
        function,
        body,
        vectors,
        [*headers, *functions, convolve, activation.snippet if activation else None],
        pack_panels(by_channel, function, context, tile),
        scratch_floats=round_up(plane.size, CACHE_LINE_FLOATS) + buffer_floats,
        in_place=g.batch == 1,
    )
    library = (*code.library, "nn_winograd.h")
    return replace(code, library=library, preserved=tuple(range(1, body.inputs)))


def _render_form(
    prefix: str, vectors: SimdSet, g: Geometry, plan: Plan, stored_columns: int
) -> Form:
    """Render the functions of a plan. The weights are stored in panels of `stored_columns`."""
    is_wide = prefix == "wide"
    transform_filters = render_function(
        "simd_float/winograd_filters.c.j2",
        "filters",
        vectors,
        wide=is_wide,
        only=prefix,
        channels=g.channels,
        plan=plan,
        stored_columns=stored_columns,
    )
    point_product = Product(
        tile=plan.tile,
        rows=((plan.block, plan.depth),),
        taps=((plan.chunk, 1),),
        columns=plan.tile.columns,
        result_step=plan.tile.columns,
        has_residual=plan.chunk < g.channels,
        wide_tile=plan.tile if is_wide else None,
    )
    return Form(prefix, plan, transform_filters, point_product.render(vectors, only=prefix))


def _is_allowed(context: KernelContext) -> bool:
    """Return whether the options allow other roundings, and megabytes of scratch."""
    has_vector_sums = record_of(context.target.core).vector_float_sums
    has_room = context.switches.ram is None
    return context.fused_simd and has_vector_sums and has_room and not context.updatable


def _estimate_cost(vectors: SimdSet, g: Geometry, patches: int, tile: Tile) -> float:
    """Estimate a layer's time, in multiply-adds of vectors."""
    columns = round_up(g.out_channels, tile.columns)
    tiles = -(-patches // tile.rows) * columns // tile.columns
    products = g.channels * estimate_tap_cost(vectors, tile, patches, columns) + _CALL_COST * tiles
    transforms = (
        _INPUT_COST * patches * round_up(g.channels, vectors.lanes)
        + _OUTPUT_COST * patches * round_up(g.out_channels, vectors.lanes)
        + _FILTER_COST * g.channels * columns
    )
    return _POINTS * products + transforms / vectors.lanes


def _make_wide_plan(
    vectors: SimdSet, g: Geometry, patches: int, stored_columns: int
) -> Plan | None:
    """Return the plan for AVX-512, whose panels are whole stored ones; None for few channels."""
    wide = vectors.widened
    if wide is None or min(g.channels, g.out_channels) < wide.lanes:
        return None
    min_columns = lcm(stored_columns, wide.lanes)
    tiles = [
        tile
        for tile in list_tiles(wide, patches, panel=min_columns)
        if tile.columns <= max(min_columns, _MAX_WIDE_COLUMNS)
    ]
    tile = min(tiles, key=lambda x: _estimate_cost(wide, g, patches, x))
    return _make_plan(wide, g, patches, tile)


def _make_plan(vectors: SimdSet, g: Geometry, patches: int, tile: Tile) -> Plan:
    depth = round_up(g.channels, vectors.lanes)
    max_block = max(_BLOCK_FLOATS // (_POINTS * depth), _MIN_BLOCK_PATCHES)
    blocks = 1 if patches <= _MAX_ONE_BLOCK_PATCHES else -(-patches // max_block)
    block = round_up(-(-patches // blocks), tile.rows)
    blocks = -(-patches // block)
    chunk = g.channels
    if blocks == 1 and g.channels > _CHUNK_CHANNELS:
        sizes = range(_CHUNK_CHANNELS, _CHUNK_CHANNELS // 2, -1)
        chunk = next((size for size in sizes if g.channels % size == 0), chunk)
    panels = -(-g.out_channels // tile.columns)
    macs = _POINTS * patches * g.channels * g.out_channels
    is_large = macs >= MIN_THREAD_SHARES * THREAD_SHARE_MACS
    return Plan(
        tile=tile,
        patch_columns=-(-g.out_width // _PATCH_OUTPUTS),
        patches=patches,
        block=block,
        blocks=blocks,
        depth=depth,
        chunk=chunk,
        panels=panels,
        parts=min(MIN_THREAD_SHARES, blocks if blocks > 1 else panels) if is_large else 1,
        input_step=_to_odd_lines(block * depth),
        filter_step=_to_odd_lines(chunk * tile.columns),
        sum_step=_to_odd_lines(block * tile.columns),
    )


def _to_odd_lines(floats: int) -> int:
    """Round up to an odd number of cache lines, so that the 36 points fall into different sets."""
    return (-(-floats // CACHE_LINE_FLOATS) | 1) * CACHE_LINE_FLOATS
