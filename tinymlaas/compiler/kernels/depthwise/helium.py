"""Depthwise convolutions of any window for Helium: dot products over the planes of four channels.

The taps that lie within one vector's length of a plane are a run. A channel's runs of weights stay
in registers, so an output costs one load and one `vmladav` for each. The planes hold a band of
rows, of which the next band keeps those that it needs too.

A plane is the padded image of one channel, in scratch. A tap is one weight of the window. A `sweep`
is the layer as the kernel passes over it: as it is, or with height and width exchanged.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import add_general_fallback, pack_int8_constants
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import (
    INT16_IN_AND_OUT,
    add_int16_fallback,
    pack_int16_constants,
)
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.depthwise.plane import PaddedChannel
from tinymlaas.compiler.kernels.depthwise.sweep import DepthwiseView
from tinymlaas.compiler.layers import DepthwiseLayer, DepthwiseS16Layer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_plain import pack_depthwise_vectors

_VECTOR = 16  # bytes
_HELD = 7  # the runs of weights that stay in registers; the eighth register takes the inputs
# The most runs that a window may have.
_MAX_WEIGHT_VECTORS = 35
_REACH = 127  # the largest offset in a load instruction, in elements
_GATHERED = 1 << 13  # limits the bytes between pixels, so that eight offsets fit 16 bits
# The bytes of scratch for which this kernel may enlarge the arena.
_WORTH_RAM = 1600
_MAX_SUMS_PER_CHANNEL = 256  # the output pixels of a band; larger bands gain nothing


@dataclass(frozen=True)
class WeightVector:
    """Weights of a depthwise window that fit one Helium vector.

    The `length` weights from index `first` on multiply the inputs from `offset` after the window's
    corner.
    """

    offset: int
    length: int
    first: int


@dataclass(frozen=True, eq=False)
class RowBand:
    """A band of `rows` output rows of a depthwise layer, whose inputs are in scratch together."""

    sweep: DepthwiseView
    rows: int

    @property
    def plane(self) -> PaddedChannel:
        """The layout of one whole input channel of the depthwise layer, with its padding."""
        return PaddedChannel(self.sweep.g)

    @property
    def whole(self) -> bool:
        """Whether this band of rows covers the depthwise layer's whole output."""
        return self.rows == self.sweep.g.out_height

    @property
    def column(self) -> bool:
        """Whether the input is a 1-D sequence, one pixel wide, so that vectors run vertically."""
        return self.plane.width == 1

    @property
    def kept(self) -> int:
        """The number of input rows that adjacent bands share; negative if the stride skips rows."""
        g = self.sweep.g
        return (g.window_height - 1) * g.dilation_y + 1 - g.step_y

    @property
    def size(self) -> int:
        """The scratch bytes for one channel's input rows, plus room for a vector load at
        the end.
        """
        elements = (self.rows * self.sweep.g.step_y + self.kept) * self.plane.width
        return round_up(elements * self.sweep.itemsize + _VECTOR, 4)

    @property
    def scratch(self) -> int:
        """The scratch bytes that the depthwise kernel needs for its sums and four
        channels' inputs.
        """
        # Each output pixel has one vector, with the sums of four channels.
        return _VECTOR * self.rows * self.sweep.g.out_width + round_up(4 * self.size, _VECTOR)

    @cached_property
    def runs(self) -> list[WeightVector]:
        """The depthwise window's weights, split into groups that each fit one vector."""
        runs = list[WeightVector]()
        lanes = _VECTOR // self.sweep.itemsize
        for tap in self.plane.taps:
            # The placeholder is a whole vector away, so the first tap starts a new run.
            last = runs[-1] if runs else WeightVector(-lanes, 0, 0)
            if tap - last.offset < lanes:
                runs[-1] = WeightVector(last.offset, tap - last.offset + 1, last.first)
            else:
                runs.append(WeightVector(tap, 1, last.first + last.length))
        return runs

    @property
    def passes(self) -> list[list[tuple[WeightVector, int]]]:
        """The weight vectors in batches that fit the registers, each with its input pointer's
        offset.
        """
        passes = [self.runs[start : start + _HELD] for start in range(0, len(self.runs), _HELD)]
        based = []
        for runs in passes:
            # A run keeps the pointer of the one before if a load's offset still reaches it.
            bases = [runs[0].offset]
            for run in runs[1:]:
                bases.append(bases[-1] if run.offset - bases[-1] <= _REACH else run.offset)
            based.append(list(zip(runs, bases, strict=True)))
        return based

    @property
    def is_supported(self) -> bool:
        """Whether load offsets fit Helium's instructions, and computing in place loses no input."""
        g = self.sweep.g
        sweep = self.sweep
        # Along a vector: the stride, and the elements from one input pixel to the next.
        step, gap = (g.step_y, sweep.reads[0]) if self.column else (g.step_x, sweep.reads[1])
        offsets_fit = step <= _REACH and gap * sweep.itemsize < _GATHERED
        writes_behind_reads = g.out_width <= g.width and g.top < self.kept + g.step_y
        in_order = (
            self.whole
            or not g.output_fits
            or (writes_behind_reads and (self.column or not sweep.turned))
        )
        return offsets_fit and in_order and len(self.runs) <= _MAX_WEIGHT_VECTORS

    @property
    def cycles(self) -> int:
        """An estimate of the cycles that the Helium depthwise kernel takes for one channel."""
        g = self.sweep.g
        runs = len(self.runs)
        # The terms are two cycles for each run of each pixel; the loops over rows and their
        # copying; and for each band, the loading of the weights.
        rows = 0 if self.column else 8 * g.out_height + g.height * (round_up(g.width, 4) + 4)
        return g.pixels * 2 * runs + rows + -(-g.out_height // self.rows) * (4 * runs + 20)


def _choose_band(sweep: DepthwiseView, room: int) -> RowBand:
    """Split a depthwise layer's output into the tallest equal bands of rows that fit
    `room` bytes.
    """
    height = sweep.g.out_height
    band_heights = range(min(height, _MAX_SUMS_PER_CHANNEL // sweep.g.out_width), 1, -1)
    rows = next((n for n in band_heights if RowBand(sweep, n).scratch <= room), 1)
    # Keep the number of bands, but make them equally tall.
    return RowBand(sweep, -(-height // -(-height // rows)))


def kernel(
    layer: DepthwiseLayer | DepthwiseS16Layer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the Helium kernel of a depthwise convolution, or None if it is unsuited."""
    if (sweep := DepthwiseView.from_layer(layer, context)) is None:
        return None
    room = context.budget.bytes_to_use(_WORTH_RAM)
    # Try the layer as it is and transposed, and take the faster of those that fit.
    bands = [
        b
        for b in (_choose_band(sweep, room), _choose_band(sweep.transpose(), room))
        if b.scratch <= context.budget.max_bytes
    ]
    band = min((b for b in bands if b.is_supported), key=lambda b: b.cycles, default=None)
    if band is None:
        return context.decline("its window or its rows are too large")
    # The biases and scales: a `FoldedLayer` for int8. Only for int16 is `sweep.layer` set.
    numbers = sweep.numbers
    g = sweep.g
    # The bytes of one channel's packed weights.
    span = band.runs[-1].first + band.runs[-1].length
    # Find the run that holds each tap, and from that the tap's place among the packed weights.
    run_of_tap = np.searchsorted([run.offset for run in band.runs], band.plane.taps, "right") - 1
    weight_offsets = (
        np.array([run.first - run.offset for run in band.runs])[run_of_tap] + band.plane.taps
    )
    if isinstance(numbers, FoldedLayer):
        layout = {"places": weight_offsets.tolist(), "turned": band.sweep.turned_rows}
        constants = pack_int8_constants(function, pack_depthwise_vectors, numbers, **layout)
        in_and_out = "in, out"
    elif sweep.layer:
        layout = {"places": weight_offsets.tolist(), "turned": band.sweep.turned}
        constants = pack_int16_constants(function, sweep.layer, "runs", context, **layout)
        in_and_out = INT16_IN_AND_OUT
    name = f"tk_depthwise_{band.sweep.name}_by_{band.rows}"
    routine = render_shared("depthwise/fast_helium.c.j2", name, band=band, span=span)
    arguments = (
        in_and_out,
        "scratch",
        f"(const int32_t *){function}_weights",
        *sweep.runtime_numbers,
    )
    code = KernelCode(
        function,
        body_of([f"{name}({', '.join(arguments)});"]),
        constants,
        scratch_bytes=band.scratch,
        includes=requant.HELIUM,
        snippets=(types_snippet(), routine),
        in_place=g.output_fits,
    )
    code = add_int16_fallback(code, sweep.layer, context) if sweep.layer else code
    return add_general_fallback(code, numbers) if isinstance(numbers, FoldedLayer) else code
