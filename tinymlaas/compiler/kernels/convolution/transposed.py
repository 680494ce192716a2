"""TRANSPOSE_CONV as plain convolutions, which take whatever kernel is fastest on the core.

With stride s, output row s × i + p meets only the taps p, p + s, … of the window. So the phases
p of both axes are further channels of a convolution with a smaller window, whose outputs are then
copied to their places. Phases with one tap fewer have a convolution of their own. It all works on
small tiles. A step is one value of i: it gives an output for each phase.

A *tile* is a rectangle of steps, and its *patch* the input pixels that it reads.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import product

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import as_part_of, with_input_zero
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.layers import (
    ConvLayer,
    ConvS16Layer,
    TransposeConvLayer,
    TransposeConvS16Layer,
)
from tinymlaas.compiler.packers.int8_composed import pack_phases, phase_weights
from tinymlaas.models.arrays import Array

Transposed = TransposeConvLayer | TransposeConvS16Layer
Inner = Callable[[ConvLayer | ConvS16Layer, str, int], KernelCode | None]
"""Gives the kernel of a convolution, with this name and at most so many bytes of scratch."""

# The bytes of scratch for which this kernel may enlarge the arena.
_WORTH_RAM = 3200
# In a layer with fewer weights, padding the shorter phases with zeros takes less flash than giving
# them a kernel of their own.
_WORTH_CODE = 4096
_MIN_FAST_CHANNELS = 4  # the fewest output channels that a fast kernel takes
_MAX_STEPS_PER_PIXEL = 2.5  # without SIMD, a fast kernel multiplies this much faster
_TILES = tuple(product(range(1, 9), range(1, 33)))  # the sizes to try: (rows, columns) of steps


@dataclass(frozen=True)
class Phases:
    """A range of `count` stride offsets (phases) of a transposed convolution along one axis.

    The range starts at phase `first`. Steps `begin` to `end` give outputs that padding does not
    cut.

    Each of these phases has a window of `taps` positions.
    """

    first: int
    count: int
    taps: int
    begin: int
    end: int

    @property
    def of_window(self) -> tuple[int, int, int]:
        """The numbers with which `phase_weights` selects the weights of these phases."""
        return self.first, self.count, self.taps


@dataclass(frozen=True, eq=False)
class SubConvolution:
    """One of the plain convolutions into which a transposed convolution is decomposed.

    It computes `tile` steps of its phases from an input patch of `patch` bytes. Their outputs take
    `results` bytes of scratch.
    """

    rows: Phases
    columns: Phases
    tile: tuple[int, int]
    patch: int
    results: int
    code: KernelCode


def kernel(
    layer: Transposed, function: str, inner: Inner, context: KernelContext
) -> KernelCode | None:
    """Return a transposed convolution's kernel, built from plain convolutions; None if none fit."""
    # Phases with fewer taps get their own convolution only if it has enough channels to be fast.
    apart = len(layer.weights) >= _MIN_FAST_CHANNELS
    rows = _stride_phases(layer, 0, apart=apart)
    columns = _stride_phases(layer, 1, apart=apart and layer.weights.size >= _WORTH_CODE)
    helium = context.isa.family is Family.MVE
    parts = []
    for number, phases in enumerate(product(rows, columns)):
        # Try the preferred amount of scratch, and then all that the budget allows.
        rooms = dict.fromkeys((context.budget.bytes_to_use(_WORTH_RAM), context.budget.max_bytes))
        candidates = (
            _phase_conv(layer, phases, f"{function}_part{number}", inner, n) for n in rooms
        )
        if (part := next(filter(None, candidates), None)) is None:
            return None
        parts.append(part)
    return with_input_zero(partial(_join_parts, layer, function, parts, helium), layer, context)


def _join_parts(
    layer: Transposed, function: str, parts: list[SubConvolution], helium: bool, zero: object
) -> KernelCode:
    """Return the layer's kernel, which runs all `parts`; `zero` fills the input's padding."""
    codes = [part.code for part in parts]
    wide = isinstance(layer, TransposeConvS16Layer)
    values = {"layer": layer, "parts": parts, "zero": zero, "itemsize": 1 + wide, "helium": helium}
    return KernelCode(
        function,
        render_body("convolution/fast_transposed.c.j2", function=function, **values),
        tuple(
            # This records how an update of the weights recomputes the constant.
            as_part_of(
                constant, layer, pack_phases, rows=p.rows.of_window, columns=p.columns.of_window
            )
            for p in parts
            for constant in p.code.constants
        ),
        scratch_bytes=max(p.patch + p.results + p.code.scratch_bytes for p in parts),
        includes=(
            *(header for code in codes for header in code.includes),
            *(["<arm_mve.h>"] if helium else []),
        ),
        snippets=(types_snippet(), *(snippet for code in codes for snippet in code.snippets)),
        library=tuple(file_name for code in codes for file_name in code.library),
    )


def is_mostly_border(layer: Transposed) -> bool:
    """Return whether the image is so small that `kernel` would mostly multiply padding."""
    rows, columns = (_stride_phases(layer, axis, apart=False)[0] for axis in (0, 1))
    steps = round_up((rows.end - rows.begin) * (columns.end - columns.begin), 4)
    return steps >= _MAX_STEPS_PER_PIXEL * layer.input_shape[1] * layer.input_shape[2]


def _stride_phases(layer: Transposed, axis: int, *, apart: bool) -> list[Phases]:
    """Return a transposed convolution's phases along `axis`, as one or two ranges.

    If the window is no multiple of the stride, the first phases have one tap more than the others.
    With `apart`, they form a range of their own.
    """
    window = layer.weights.shape[1 + axis]
    stride = layer.stride[axis]
    size = layer.output_shape[1 + axis]
    padding = layer.padding[axis]
    longer_phases = window % stride if apart and window > stride else 0
    return [
        Phases(
            first,
            end - first,
            -(-(window - first) // stride),  # the taps of the first phase
            -(-(padding - end + 1) // stride),  # the first step that reaches the output
            (size - 1 + padding - first) // stride + 1,  # the step after the last that does
        )
        for first, end in ((0, longer_phases), (longer_phases, stride))
        if first < end
    ]


def _phase_conv(
    layer: Transposed, phases: tuple[Phases, Phases], function: str, inner: Inner, room: int
) -> SubConvolution | None:
    """Return the plain convolution for `phases` of a transposed one, with its cheapest tile size.

    The tile may take half of the `room` bytes of scratch; the rest is left to the inner kernel.
    """
    (rows, columns) = phases
    itemsize = 1 + isinstance(layer, TransposeConvS16Layer)
    weights = phase_weights(layer.weights, layer.stride, rows.of_window, columns.of_window)
    steps = rows.end - rows.begin, columns.end - columns.begin

    def shapes(tile: tuple[int, int]) -> tuple[tuple[int, int, int, int], ...]:
        """Return the shapes of a tile's input patch and of its results."""
        patch = 1, tile[0] + rows.taps - 1, tile[1] + columns.taps - 1, weights.shape[3]
        return patch, (1, *tile, len(weights))

    def sizes(tile: tuple[int, int]) -> list[int]:
        """Return the scratch bytes of a tile's input patch and of its results."""
        return [round_up(itemsize * h * w * c, 16) for _, h, w, c in shapes(tile)]

    def cost(tile: tuple[int, int]) -> float:
        """Estimate the work of all tiles: multiplying, four pixels at a time, and copying."""
        count = -(-steps[0] // tile[0]) * -(-steps[1] // tile[1])
        # Half a pixel stands for the overhead of a tile.
        return count * ((round_up(tile[0] * tile[1], 4) + 0.5) * weights.size + sizes(tile)[0])

    fitting = (t for t in _TILES if t[0] * t[1] >= 4 and sum(sizes(t)) <= room // 2)
    tile = min(fitting, key=cost, default=(2, 2))
    (source, target) = shapes(tile)
    (patch, results) = sizes(tile)

    def each(values: Array) -> Array:
        """Repeat the values of the layer's channels for each phase."""
        return np.tile(np.broadcast_to(values, len(layer.weights)), rows.count * columns.count)

    conv: ConvLayer | ConvS16Layer
    if isinstance(layer, TransposeConvLayer):
        q = layer.quant
        quant = replace(q, multipliers=each(q.multipliers), shifts=each(q.shifts))
        conv = ConvLayer(source, target, weights, each(layer.bias), quant)
    else:
        scaling = layer.scaling
        scaling = replace(
            scaling,
            bias=each(scaling.bias),
            multipliers=each(scaling.multipliers),
            shifts=each(scaling.shifts),
        )
        conv = ConvS16Layer(source, target, weights, scaling)
    inner_bytes = room - patch - results
    code = inner(conv, function, inner_bytes) if inner_bytes >= 0 else None
    return SubConvolution(rows, columns, tile, patch, results, code) if code else None
