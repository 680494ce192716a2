"""CONV_2D with a long window of few channels, as many short convolutions of a plain signal.

Such windows overlap, and copying each one takes longer than its products. So the inputs of many
windows are copied only once, side by side and with their padding, into a *segment*. There each
window is one run, which begins a fixed step after the one before. Where the input has that form
already, it is read in place. The core's own kernel then computes the *part*: the unpadded
convolution of one segment.

The windows of a segment slide along a *track*, which is a row or a column of the output. With
dilation, only every `period`-th window of a track shares inputs, so a track has so many *phases*:

    period = dilation / gcd(stride, dilation)        advance = stride / gcd(stride, dilation)

A segment holds every `dilation`-th *slice* of the input, and a window begins `advance` slices after
the one before. A slice is the taps of a window at one place along the track. For windows of several
rows this is MEC (Cho and Brand, "Memory-efficient Convolution for Deep Neural Network", 2017).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from math import ceil, gcd, inf
from typing import Any, Protocol

from tinymlaas.compiler.kernels.common.any_weights import as_part_of, with_input_zero
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext, Writer
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.convolution.pie import MAX_UNROLLED_COPIES
from tinymlaas.compiler.layers import ConvLayer, ConvS16Layer
from tinymlaas.compiler.packers.int8_composed import pack_segment, segment_weights

SPARE_BYTES = 32
"""A part may read so many bytes beyond its last window, but must not use their values."""
_MAX_PIXEL_BYTES = 16  # the runs of a window with more channels are copied fast enough
_MIN_WINDOWS = 8  # of a segment
_MAX_WINDOWS = 256
# A window of several rows and columns must share its inputs with so many others along the track.
_MIN_OVERLAP = 4
_MIN_GAIN = 0.04  # of a layer's estimated cycles; less may be an error of the estimate
_MIN_SCRATCH_BYTES = 96  # for the further windows of a segment, and their results
_SEGMENT_CYCLES = 150  # for the calls and loops of one segment
_VECTOR_BYTES = 16


class PartWriter(Protocol):
    """Writes a core's convolution. With `in_segment`, the layer is a part, and has one channel."""

    def __call__(
        self, layer: Any, function: str, context: KernelContext, /, *, in_segment: bool = False
    ) -> KernelCode | None:
        """Return the kernel, or None if the layer is unsuited."""


@dataclass(frozen=True)
class _Prices:
    """A core's cycles, as far as they decide whether segments pay.

    Attributes:
        mac: For one multiply-accumulate.
        result: For rescaling one sum.
        run: For beginning to copy a run of a window from the input.
        byte: For copying one byte of that run.
        word: The same for four bytes, if the channels fill whole words.
        padded_tap: For each pixel of a window that reaches beyond the input, besides.
        shared_byte: For one byte of a window in a segment.
        shared_window: For beginning to copy a window from a segment.
        shared_steps: If the part's columns overlap, how many steps of a window it copies.
        unrolled_copies: The most bytes or words of a window that are copied without loops.
        pixels: How many pixels the product computes together.
        scratch_share: The share of the scratch that a segment and its results may take.
        max_share: The same of the budget's limit, even for the shortest segment.
    """

    mac: float
    result: float
    run: float
    byte: float
    word: float
    padded_tap: float
    shared_byte: float
    shared_window: float = 0
    shared_steps: float = inf
    unrolled_copies: int = 0
    pixels: int = 1
    scratch_share: float = 1 / 3
    max_share: float = 1


_HELIUM = _Prices(
    mac=0.16, result=4, run=8, byte=0.3, word=1.2, padded_tap=12, shared_byte=0, scratch_share=1
)
_DUAL_MAC = _Prices(
    mac=1.1,
    result=9,
    run=6,
    byte=1.5,
    word=6,
    padded_tap=14,
    shared_byte=1.5,
    shared_steps=4,
    pixels=4,
)
_S3 = _Prices(
    mac=0.07,
    result=8,
    run=20,
    byte=4,
    word=3,
    padded_tap=5,
    shared_byte=0.2,
    unrolled_copies=MAX_UNROLLED_COPIES,
)
_P4 = _Prices(
    mac=0.07,
    result=10,
    run=20,
    byte=4,
    word=3,
    padded_tap=5,
    shared_byte=1.5,
    shared_window=35,
    unrolled_copies=MAX_UNROLLED_COPIES,
)
_MAC16 = _Prices(
    mac=1.2,
    result=20,
    run=30,
    byte=5,
    word=5,
    padded_tap=1,
    shared_byte=1.4,
    shared_window=25,
    max_share=1 / 8,
)
_PLAIN = _Prices(mac=3, result=20, run=3, byte=4, word=16, padded_tap=14, shared_byte=4, pixels=4)
_RV32 = _Prices(mac=2.2, result=16, run=3, byte=4, word=16, padded_tap=12, shared_byte=3, pixels=4)


@dataclass(frozen=True)
class Segments:
    """How a convolution is cut into segments of so many `windows`.

    Attributes:
        g: The layer's geometry, in which channels count bytes. It is turned if the tracks are
            `vertical`, so that they are always its rows.
        vertical: Whether the tracks are the columns of the layer's output.
        windows: The windows of one segment.
    """

    g: Geometry
    vertical: bool
    windows: int = 0

    @property
    def period(self) -> int:
        """The output pixels of a track from one window of a segment to the next."""
        return self.g.dilation_x // gcd(self.g.step_x, self.g.dilation_x)

    @property
    def advance(self) -> int:
        """The slices from one window of a segment to the next."""
        return self.g.step_x // gcd(self.g.step_x, self.g.dilation_x)

    @property
    def phase_windows(self) -> int:
        """The windows of a track's first phase; another may have one less."""
        return ceil(self.g.out_width / self.period)

    @property
    def slice_bytes(self) -> int:
        """The size of a slice."""
        return self.g.window_height * self.g.channels

    @property
    def slices(self) -> int:
        """The slices of one segment."""
        return (self.windows - 1) * self.advance + self.g.window_width

    @property
    def reads(self) -> tuple[int, int]:
        """The bytes from one input pixel to the next: across the tracks, and along them."""
        return self._list_steps(self.g.height, self.g.width, self.g.channels)

    @property
    def writes(self) -> tuple[int, int]:
        """The same as `reads`, for the output."""
        return self._list_steps(self.g.out_height, self.g.out_width, self.g.out_channels)

    def _list_steps(self, height: int, width: int, pixel: int) -> tuple[int, int]:
        return (pixel, height * pixel) if self.vertical else (width * pixel, pixel)

    @property
    def has_padded_slices(self) -> bool:
        """Whether some slices reach beyond the input, across the tracks."""
        return self.g.top > 0 or self.g.reach_y > self.g.height

    @property
    def is_contiguous(self) -> bool:
        """Whether the slices lie in the input as they do in a segment."""
        row_step, slice_step = self.reads
        is_run = self.g.window_height == 1 or row_step * self.g.dilation_y == self.g.channels
        are_adjacent = slice_step * self.g.dilation_x == self.slice_bytes
        return is_run and are_adjacent and not self.has_padded_slices

    @property
    def result_bytes(self) -> int:
        """The scratch for a part's results; 0 if they lie side by side in the output."""
        are_adjacent = self.period * self.writes[1] == self.g.out_channels
        return 0 if are_adjacent else round_up(self.windows * self.g.out_channels, _VECTOR_BYTES)

    @property
    def segment_bytes(self) -> int:
        """The scratch for a segment."""
        return round_up(self.slices * self.slice_bytes + SPARE_BYTES, _VECTOR_BYTES)

    @property
    def scratch_bytes(self) -> int:
        """The scratch for a segment and its results, without that of the part."""
        return self.segment_bytes + self.result_bytes


def with_segments(write: PartWriter) -> Writer:
    """Return a writer that applies `write` to segments where that is faster, or else as it is."""

    def write_fastest(
        layer: ConvLayer | ConvS16Layer, function: str, context: KernelContext
    ) -> KernelCode | None:
        code = write(layer, function, context)
        if code is None or not context.switches.bulky_kernels:
            return code
        # If possible, segments take no more of the arena than the kernel that they replace.
        budget = context.budget
        room = min(budget.max_bytes, max(budget.free_bytes, code.scratch_bytes))
        segments = _choose_segments(layer, room, context)
        if segments is None:
            return code
        larger_room = min(budget.max_bytes, code.scratch_bytes + segments.scratch_bytes)
        for total_bytes in dict.fromkeys((room, max(room, larger_room))):
            if (part_bytes := total_bytes - segments.scratch_bytes) < 0:
                continue
            part_budget = replace(budget, free_bytes=part_bytes, max_bytes=part_bytes)
            part_context = context.with_budget(part_budget).with_no_reasons()
            if faster_code := _write_kernel(layer, function, segments, write, part_context):
                return faster_code
        return code

    return write_fastest


def copy_run_snippet() -> Snippet:
    """Return the C of ``tk_copy_run``, for parts on cores that load only aligned words."""
    return render_shared("convolution/fast_copy_run.c.j2", "tk_copy_run")


def _choose_prices(context: KernelContext) -> _Prices:
    isa = context.isa
    prices_if = (
        (_HELIUM, isa.family is Family.MVE),
        (_DUAL_MAC, isa.family is Family.DSP),
        (_S3, isa.pie),
        (_P4, isa.p4_pie),
        (_MAC16, isa.mac16),
        (_RV32, isa.rv32),
    )
    return next((prices for prices, applies in prices_if if applies), _PLAIN)


def _geometry_in_bytes(layer: ConvLayer | ConvS16Layer) -> Geometry:
    itemsize = 1 + isinstance(layer, ConvS16Layer)
    g = geometry_of(layer)
    return replace(g, channels=itemsize * g.channels, out_channels=itemsize * g.out_channels)


def list_tracks(layer: ConvLayer | ConvS16Layer) -> list[Segments]:
    """Return the directions in which a layer's shape suits segments; they have no length yet."""
    g = _geometry_in_bytes(layer)
    if g.channels > _MAX_PIXEL_BYTES:
        return []

    def is_suited(tracks: Segments) -> bool:
        shortest_window = _MIN_OVERLAP * tracks.advance if tracks.g.window_height > 1 else 2
        return tracks.g.window_width >= shortest_window and tracks.phase_windows >= _MIN_WINDOWS

    directions = Segments(g, vertical=False), Segments(g.turned(), vertical=True)
    return list(filter(is_suited, directions))


def _choose_segments(
    layer: ConvLayer | ConvS16Layer, room: int, context: KernelContext
) -> Segments | None:
    """Return the fastest segments for `room` bytes of scratch; None if they gain too little."""
    itemsize = 1 + isinstance(layer, ConvS16Layer)
    g = _geometry_in_bytes(layer)
    if _is_copied_well(g, context):
        return None
    prices = _choose_prices(context)
    product_cycles = len(layer.weights) * (prices.mac * itemsize * layer.weights[0].size)
    product_cycles += len(layer.weights) * prices.result
    estimate = partial(_estimate_cycles, prices=prices, product_cycles=product_cycles)
    # A segment needs one window in any case. The rest of its scratch shortens the part's tiles.
    window_bytes = itemsize * layer.weights[0].size + SPARE_BYTES
    max_bytes = max(window_bytes + _MIN_SCRATCH_BYTES, prices.scratch_share * room)
    max_bytes = min(max_bytes, prices.max_share * context.budget.max_bytes)
    candidates = (
        segments
        for tracks in list_tracks(layer)
        for segments in _list_lengths(tracks, prices.pixels)
        if segments.scratch_bytes <= max_bytes
    )
    fastest = min(candidates, key=estimate, default=None)
    cycles_to_beat = g.pixels * (product_cycles + _estimate_window_copy(g, prices))
    return fastest if fastest and estimate(fastest) < (1 - _MIN_GAIN) * cycles_to_beat else None


def _is_copied_well(g: Geometry, context: KernelContext) -> bool:
    """Return whether the core's own kernel copies each input of a signal only once already."""
    isa = context.isa
    return isa.rv32 and not isa.p4_pie and g.height == g.window_height == g.dilation_x == 1


def _list_lengths(tracks: Segments, pixels: int) -> Iterator[Segments]:
    """Yield `tracks` with each suitable number of windows, which is a multiple of `pixels`."""
    for windows in range(_MIN_WINDOWS, min(tracks.phase_windows, _MAX_WINDOWS) + 1, pixels):
        yield replace(tracks, windows=windows)


def _estimate_window_copy(g: Geometry, prices: _Prices) -> float:
    """Estimate the cycles with which a kernel without segments copies an average window."""
    taps = g.window_height * g.window_width
    runs = taps if g.dilation_x > 1 else g.window_height
    byte_cycles = prices.byte if g.channels % 4 else prices.word / 4
    padded_share = 1 - _share_inside(g) * _share_inside(g.turned())
    looped_cycles = runs * prices.run + taps * g.channels * byte_cycles
    copies = taps * g.channels // (1 if g.channels % 4 else 4)
    is_unrolled = copies <= prices.unrolled_copies and g.channels % _VECTOR_BYTES
    inside_cycles = 12 + 2 * copies if is_unrolled else looped_cycles
    padded_cycles = looped_cycles + taps * prices.padded_tap
    return (1 - padded_share) * inside_cycles + padded_share * padded_cycles


def _share_inside(g: Geometry) -> float:
    """Return the share of a row's windows that reach beyond neither of its ends."""
    first = ceil(g.left / g.step_x)
    last = (g.left + g.width - 1 - (g.window_width - 1) * g.dilation_x) // g.step_x
    return max(0, min(last + 1, g.out_width) - first) / g.out_width


def _estimate_cycles(segments: Segments, *, prices: _Prices, product_cycles: float) -> float:
    """Estimate a layer's cycles in `segments`. One window's products take `product_cycles`."""
    g = segments.g
    phase_segments = ceil(segments.phase_windows / segments.windows)
    if segments.is_contiguous:  # only the segments at the two ends are copied
        copy_cycles = _estimate_move(segments.slice_bytes, prices) * min(1, 2 / phase_segments)
    else:
        copy_cycles = 3 + g.window_height * _estimate_move(g.channels, prices)
    copied_slices = min(g.window_width, prices.shared_steps * segments.advance)
    window_cycles = product_cycles + prices.shared_window
    window_cycles += copied_slices * segments.slice_bytes * prices.shared_byte
    if segments.result_bytes:
        window_cycles += 3 + _estimate_move(g.out_channels, prices)
    cycles = _SEGMENT_CYCLES + segments.slices * copy_cycles + segments.windows * window_cycles
    # A product is slower for its first pixel, by about one more pixel's cycles on vector units.
    cycles += product_cycles * (prices.pixels == 1)
    return g.out_height * segments.period * phase_segments * cycles


def _estimate_move(size: int, prices: _Prices) -> float:
    """Estimate the cycles for copying `size` bytes: a load and a store for each unit."""
    if prices is _HELIUM and size > 2:
        return 5 * ceil(size / _VECTOR_BYTES)
    return 3 * size / gcd(size, 4)


def _write_kernel(
    layer: ConvLayer | ConvS16Layer,
    function: str,
    segments: Segments,
    write: PartWriter,
    context: KernelContext,
) -> KernelCode | None:
    """Return the kernel that calls the part for each segment; None if the part has no kernel."""
    # The dual MAC reads four taps at a time, and would reorder those that are left over.
    layout: dict[str, Any] = {
        "vertical": segments.vertical,
        "multiple": 4 if context.isa.family is Family.DSP else 1,
    }
    weights = segment_weights(layer.weights, **layout)
    step = segments.advance * segments.g.window_height * layer.weights.shape[3]
    part_layer = replace(
        layer,
        input_shape=(1, 1, (segments.windows - 1) * step + weights.shape[2], 1),
        output_shape=(1, 1, segments.windows, len(weights)),
        weights=weights,
        stride=(1, step),
        dilation=(1, 1),
        padding=(0, 0, 0, 0),
    )
    part = write(part_layer, f"{function}_part", context, in_segment=True)
    if part is None:
        return None
    # The part gets its constants as arguments, under the names that its C has for them.
    constants = tuple(
        replace(as_part_of(constant, layer, pack_segment, **layout), name=f"{constant.name}_data")
        for constant in part.constants
    )
    has_helium = context.isa.family is Family.MVE

    def write_loops(zero: object) -> KernelCode:
        body = render_body(
            "convolution/fast_segments.c.j2",
            function=function,
            segments=segments,
            part=part,
            constants=constants,
            spare=SPARE_BYTES,
            zero=zero,
            helium=has_helium,
        )
        return replace(
            part,
            function=function,
            body=body,
            constants=constants,
            scratch_bytes=segments.scratch_bytes + part.scratch_bytes,
            snippets=(types_snippet(), *part.snippets),
        )

    return with_input_zero(write_loops, layer, context)
