"""CONV_2D in groups as plain convolutions, which take whatever kernel is fastest on the core.

Tile by tile, a group's channels are copied into a padded patch, convolved, and copied out. The
groups share one C function, which gets their constants as arguments.

A *tile* is a rectangle of output pixels, and its *patch* the input pixels that it reads. `inner`
writes the kernel of one plain convolution, given the layer, a name and the most scratch bytes; it
returns None if none fits.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby, product, takewhile
from math import prod
from typing import Any

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import as_part_of, with_input_zero
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.convolution.transposed import Inner
from tinymlaas.compiler.layers import ConvLayer, ConvS16Layer, Layer, Pair
from tinymlaas.compiler.packers.int8_composed import (
    merge_groups,
    pack_groups,
    select_channels,
    stack_rows,
)

Grouped = ConvLayer | ConvS16Layer
# The bytes of scratch for which this kernel may enlarge the arena.
_WORTH_RAM = 2048
_MIN_FAST_CHANNELS = 4  # the fewest output channels that a fast kernel takes
_MAX_SIDE = 32  # the largest height or width of a tile, in output pixels


@dataclass(frozen=True, eq=False)
class GroupRun:
    """Neighbouring groups, from `first` on, whose kernels differ only in their constants.

    Each of the `constants` has a row for each group.
    """

    first: int
    count: int
    code: KernelCode
    constants: tuple[Constant, ...]


def count_groups(layer: Layer) -> int:
    """Return the number of groups of a convolution; 1 for other layers."""
    return layer.input_shape[3] // layer.weights.shape[3] if isinstance(layer, Grouped) else 1


def kernel(
    layer: Grouped, function: str, inner: Inner, context: KernelContext
) -> KernelCode | None:
    """Return the kernel of a convolution in groups, built from those of `inner`; None if none fit.

    If the objective is flash, it spends none on merging groups.
    """
    original_layer = layer
    # With Arm's DSP extension or Helium, a fast kernel repays the zeros of merged groups.
    if context.isa.family is not Family.PLAIN and not context.saves_flash:
        layer = _with_narrow_groups_merged(layer)
    g = geometry_of(layer)
    itemsize = 1 + isinstance(layer, ConvS16Layer)
    depth = layer.weights.shape[3]
    channels = g.out_channels // count_groups(layer)

    def sizes(tile: Pair) -> tuple[int, int]:
        """Return the scratch bytes for a tile's input patch and for its results."""
        patch = prod(_patch_sides(g, tile)) * depth
        results = prod(tile) * channels
        return round_up(itemsize * patch, 16), round_up(itemsize * results, 16)

    def cost(tile: Pair) -> float:
        """Estimate a group's work with tiles of this size: multiplications and copying."""
        count = -(-g.out_height // tile[0]) * -(-g.out_width // tile[1])
        # Pixels are computed four at a time. One more stands for the overhead of a tile.
        products = (round_up(prod(tile), 4) + 1) * channels * prod(layer.weights.shape[1:])
        return float(count * (products + 2 * sizes(tile)[0]))

    rows, columns = (range(1, min(side, _MAX_SIDE) + 1) for side in (g.out_height, g.out_width))
    tiles = sorted((t for t in product(rows, columns) if prod(t) >= min(g.pixels, 4)), key=cost)
    # Try the preferred amount of scratch, and then all that the budget allows. In each, try the
    # cheapest tiles that take a half, a third and a fifth of it, and last the smallest tile.
    for room in dict.fromkeys((context.budget.bytes_to_use(_WORTH_RAM), context.budget.max_bytes)):
        # What the tile does not take is left to the inner kernel.
        fitting = (next((t for t in tiles if sum(sizes(t)) <= room // n), None) for n in (2, 3, 5))
        for tile in dict.fromkeys(
            (*filter(None, fitting), min(tiles, key=lambda t: sum(sizes(t))))
        ):
            left = room - sum(sizes(tile))
            parts = list(_split_into_groups(layer, tile))
            if left >= 0 and (runs := _write_groups(parts, function, inner, left)):
                join = partial(_join_groups, layer, context.isa, function, runs, tile, sizes(tile))
                # This passes `join` its last argument: the input's zero point, for the padding.
                code = with_input_zero(join, original_layer, context)
                groups = count_groups(layer)
                # Record how an update of the weights recomputes the groups' stacked constants.
                stacked = {constant.name for run in runs for constant in run.constants}
                constants = (
                    as_part_of(c, original_layer, pack_groups, groups=groups)
                    if c.name in stacked
                    else c
                    for c in code.constants
                )
                return replace(code, constants=tuple(constants))
    return None


def _patch_sides(g: Geometry, tile: Pair) -> Pair:
    """Return the rows and columns of the input that a `tile` of results needs."""
    part = replace(g, out_height=tile[0], out_width=tile[1])
    return part.reach_y, part.reach_x


def _with_narrow_groups_merged(layer: Grouped) -> Grouped:
    """Merge groups with too few results for a fast kernel; each has zeros for the other inputs."""
    groups = count_groups(layer)
    group_channels = len(layer.weights) // groups
    fitting = (n for n in range(1, _MIN_FAST_CHANNELS + 1) if groups % n == 0)
    merged = next((n for n in fitting if n * group_channels >= _MIN_FAST_CHANNELS), 1)
    return replace(layer, weights=merge_groups(layer.weights, groups, merged))


def _split_into_groups(layer: Grouped, tile: Pair) -> Iterator[Grouped]:
    """Yield for each group the convolution that computes a `tile` of results from its patch."""
    channels = len(layer.weights)
    groups = count_groups(layer)
    shapes: dict[str, Any] = {
        "input_shape": (1, *_patch_sides(geometry_of(layer), tile), layer.weights.shape[3]),
        "output_shape": (1, *tile, channels // groups),
        "padding": (0, 0, 0, 0),
    }
    for channel_indices in np.split(np.arange(channels), groups):
        yield replace(
            layer,
            weights=layer.weights[channel_indices],
            **shapes,
            **select_channels(layer, channel_indices),
        )


def _write_groups(
    parts: list[Grouped], function: str, inner: Inner, max_bytes: int
) -> list[GroupRun] | None:
    """Return the groups' kernels, joining neighbours that have the same code into a `GroupRun`.

    The result is None if any group has no kernel that fits `max_bytes` of scratch.
    """
    codes = list(takewhile(bool, (inner(part, function, max_bytes) for part in parts)))
    if len(codes) < len(parts):
        return None
    runs = list[GroupRun]()
    first = 0
    for _, alike in groupby(filter(None, codes), _code_without_data):
        members = list(alike)
        code = inner(parts[first], f"{function}_group{first}", max_bytes)
        assert code is not None  # noqa: S101 - only its name differs
        constants = zip(code.constants, *(member.constants for member in members), strict=True)
        stacked = tuple(_stack(arrays, f"{constant.name}_each") for constant, *arrays in constants)
        runs.append(GroupRun(first, len(members), code, stacked))
        first += len(members)
    return runs


def _code_without_data(code: KernelCode) -> object:
    """Return what two kernels must have in common to share one C function."""
    return code.body, [constant.ctype for constant in code.constants]


def _stack(constants: list[Constant], name: str) -> Constant:
    """Return `constants` as the rows of one array, each of which begins at a word."""
    first = constants[0]
    rows = stack_rows([constant.data for constant in constants])
    return Constant(name, rows, alignment=first.alignment, packing=first.packing, fixed=first.fixed)


def _join_groups(
    layer: Grouped,
    isa: Isa,
    function: str,
    runs: list[GroupRun],
    tile: Pair,
    sizes: Pair,
    zero: object,
) -> KernelCode:
    """Return the layer's kernel, which calls the kernel of each group for each tile.

    `sizes` has the bytes of a tile's input patch and of its results. `zero` fills the padding.
    """
    g = geometry_of(layer)
    codes = [run.code for run in runs]
    helium = isa.family is Family.MVE
    itemsize = 1 + isinstance(layer, ConvS16Layer)
    body = render_body(
        "convolution/fast_grouped.c.j2",
        function=function,
        g=g,
        runs=runs,
        tile=tile,
        patch=_patch_sides(g, tile),
        sizes=sizes,
        itemsize=itemsize,
        groups=count_groups(layer),
        zero=zero,
        helium=helium,
    )
    includes = (*(header for code in codes for header in code.includes), *["<arm_mve.h>"] * helium)
    return KernelCode(
        function,
        body,
        tuple(constant for run in runs for constant in run.constants),
        scratch_bytes=sum(sizes) + max(code.scratch_bytes for code in codes),
        includes=tuple(dict.fromkeys(includes)),
        snippets=(types_snippet(), *(snippet for code in codes for snippet in code.snippets)),
        library=tuple(file_name for code in codes for file_name in code.library),
    )
