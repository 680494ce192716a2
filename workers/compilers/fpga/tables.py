"""Lays out tensors, weights and scales in the FPGA's memories, and builds its layer table.

The engine runs every layer as the same six nested loops (`Loops`), with the counts and address
jumps of that layer's table entry. It has parallel multipliers, its lanes, which compute one group
of output channels at a time. A word of memory has one byte for each lane, and in a buffer every
`run` bytes start a new word. A scale is the bias, multiplier and shifts that turn a sum into int8.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import prod

import numpy as np

from tinymlaas.workers.compilers.fpga.layers import (
    EngineBuffer,
    EngineLayer,
    EngineOperation,
    strides,
)
from tinymlaas.workers.compilers.fpga.scaling import RequantParams
from tinymlaas.workers.compilers.fpga.tflite_file import Array

SCALE_BITS = 32 + 31 + 5 + 5  # bias, multiplier, left shift and right shift
_ONE_LANE_KINDS = (EngineOperation.LOAD, EngineOperation.SEND, EngineOperation.COPY)
# One number for each loop, innermost first: input channel, window column, window row, group of
# output channels, output column, output row.
Loops = tuple[int, ...]


@dataclass(frozen=True)
class AddressCounter:
    """An address counter of the FPGA engine: its `start`, and its jump when each loop advances."""

    start: int
    jumps: Loops


@dataclass(frozen=True)
class LayerRow:
    """One layer's entry in the FPGA engine's layer table.

    Attributes:
        layer: The layer that the entry describes.
        counts: The iterations of each of the engine's loops.
        source: The address of the input byte.
        weight: The address of the word of weights.
        y: The row in the input image, if the layer is padded.
        x: The column in the input image, if the layer is padded.
        height: The rows of the image. Outside them, all bytes are padding.
        width: The columns of the image, likewise.
        lanes: The number of results in a group of channels.
        last_lanes: The number of results in a pixel's last group.
        pause: The cycles to wait after a group, so that the requantiser keeps up.
        scale: The address of the layer's first scale.
        target: The address of its first result, in bytes.
        run: The number of results after which the next word of memory begins.
    """

    layer: EngineLayer
    counts: Loops
    source: AddressCounter
    weight: AddressCounter
    y: AddressCounter
    x: AddressCounter
    height: int
    width: int
    lanes: int
    last_lanes: int
    pause: int
    scale: int
    target: int
    run: int


@dataclass(frozen=True)
class Tables:
    """The FPGA engine's configuration for one model: layer table, weights and scales.

    `weights` has a row for each memory word.

    `words` is the size of the tensors' memory. `sum_bits` is the width of an accumulator, and
    `position_bits` that of a signed row or column in a padded image.
    """

    lanes: int
    rows: tuple[LayerRow, ...]
    weights: Array
    scales: tuple[RequantParams, ...]
    words: int
    sum_bits: int
    position_bits: int

    @property
    def memory_bits(self) -> tuple[int, int, int]:
        """The sizes of the memories for tensors, weights and scales."""
        return 8 * self.lanes * self.words, 8 * self.weights.size, SCALE_BITS * len(self.scales)


def build_tables(layers: Sequence[EngineLayer], lanes: int) -> Tables:
    """Build the layer table and memory contents for an FPGA engine with `lanes` multipliers."""
    addresses, words = _allocate_buffers(layers, lanes)
    rows = []
    weights = list[Array]()
    scales = list[RequantParams]()
    for layer in layers:
        rows.append(_make_row(layer, lanes, addresses, sum(map(len, weights)), len(scales)))
        if layer.kind not in (EngineOperation.LOAD, EngineOperation.SEND):
            weights.append(_pack_weight_words(layer.weights, lanes))
            scales += layer.scales
    # Each memory is padded to at least two entries.
    weights.append(np.zeros((max(2 - sum(map(len, weights)), 0), lanes), np.int8))
    scales += [RequantParams(0, 0, 0, 0)] * (2 - len(scales))  # an address has at least one bit
    # An int8 input has a magnitude of at most 128.
    largest_sum = max(
        128 * int(np.abs(any_layer.weights.astype(np.int16)).sum(axis=(1, 2, 3)).max())
        for any_layer in layers
    )
    # An accumulator has a sign bit, is wider than one 16-bit product, and has at most 32 bits.
    sum_bits = min(max(largest_sum.bit_length() + 1, 17), 32)
    padded = [candidate for candidate in layers if _is_padded(candidate)]
    max_position = max(
        (
            size
            for padded_layer in padded
            for size in (*_input_span(padded_layer), *_input_size(padded_layer))
        ),
        default=1,
    )
    return Tables(
        lanes=lanes,
        rows=tuple(rows),
        weights=np.concatenate(weights),
        scales=tuple(scales),
        words=max(words, 2),
        sum_bits=sum_bits,
        position_bits=max_position.bit_length() + 1,
    )


def _allocate_buffers(
    layers: Sequence[EngineLayer], lanes: int
) -> tuple[dict[EngineBuffer, int], int]:
    """Allocate FPGA memory to buffers, largest first; return their addresses and total words.

    This is greedy first fit by size: each buffer gets the lowest address at which it overlaps no
    placed buffer that is live at the same time.
    """
    # The first and the last layer that uses each buffer.
    lifetimes: dict[EngineBuffer, tuple[int, int]] = {}
    for time, layer in enumerate(layers):
        for buffer in (layer.source.buffer, layer.other and layer.other.buffer, layer.target):
            if buffer:
                lifetimes[buffer] = lifetimes.get(buffer, (time,))[0], time
    starts: dict[EngineBuffer, int] = {}
    for buffer in sorted(lifetimes, key=lambda candidate: -candidate.words(lanes)):
        first, last = lifetimes[buffer]
        start = 0
        for other in sorted(starts, key=starts.__getitem__):
            is_live_too = lifetimes[other][0] <= last and first <= lifetimes[other][1]
            if is_live_too and starts[other] < start + buffer.words(lanes):
                start = max(start, starts[other] + other.words(lanes))
        starts[buffer] = start
    words = max(start + buffer.words(lanes) for buffer, start in starts.items())
    return {buffer: start * lanes for buffer, start in starts.items()}, words


def _pack_weight_words(weights: Array, lanes: int) -> Array:
    """Pack weights into FPGA memory words in order of use, with one output channel per lane."""
    flat = weights.reshape(len(weights), -1)
    flat = flat.repeat(lanes, axis=0) if len(flat) == 1 else flat
    groups = np.pad(flat, ((0, -len(flat) % lanes), (0, 0))).reshape(-1, lanes, flat.shape[1])
    return groups.transpose(0, 2, 1).reshape(-1, lanes)


def _input_size(layer: EngineLayer) -> tuple[int, int]:
    return layer.source.index.shape[0], layer.source.index.shape[1]


def _input_span(layer: EngineLayer) -> list[int]:
    """Return how many input rows and columns a layer's sliding windows span in total."""
    window = layer.weights.shape[1:3]
    facts = zip(layer.output[:2], layer.stride, window, layer.dilation, strict=True)
    return [(count - 1) * stride + (size - 1) * gap + 1 for count, stride, size, gap in facts]


def _is_padded(layer: EngineLayer) -> bool:
    """Return whether a window of `layer` reaches outside its input image."""
    if layer.flat or layer.other or layer.kind is EngineOperation.LOAD:
        return False
    beyond = (
        span > size for span, size in zip(_input_span(layer), _input_size(layer), strict=True)
    )
    return any(layer.before) or any(beyond)


def _make_cursor(start: int, steps: Loops, counts: Loops) -> AddressCounter:
    """Convert nested loops' strides to address jumps, each of which rewinds the inner loops."""
    jumps = []
    inner_advance = 0
    for step, count in zip(steps, counts, strict=True):
        jumps.append(step - inner_advance if count > 1 else 0)
        inner_advance += step * (count - 1)
    return AddressCounter(start, tuple(jumps))


def _make_row(
    layer: EngineLayer, lanes: int, addresses: dict[EngineBuffer, int], weight: int, scale: int
) -> LayerRow:
    """Return a layer's table entry; `weight` and `scale` are the addresses of its first ones."""
    rows, columns, channels = layer.output
    active_lanes = 1 if layer.kind in _ONE_LANE_KINDS else min(lanes, channels)
    window, start, steps = _read_pattern(layer, lanes, addresses)
    counts = (*window, -(-channels // active_lanes), columns, rows)
    taps = prod(window)
    group_step = taps if len(layer.weights) > 1 else 0  # one row of weights serves all channels
    weight_strides = (1, window[0], window[0] * window[1], group_step, 0, 0)
    # Without padding, the position stays at (0, 0) of a 1×1 image, so it is never outside.
    y = x = AddressCounter(0, (0,) * len(counts))
    height = width = 1
    if _is_padded(layer):
        y = _make_cursor(-layer.before[0], (0, 0, layer.dilation[0], 0, 0, layer.stride[0]), counts)
        x = _make_cursor(-layer.before[1], (0, layer.dilation[1], 0, 0, layer.stride[1], 0), counts)
        height, width = _input_size(layer)
    return LayerRow(
        layer=layer,
        counts=counts,
        source=_make_cursor(start, steps, counts),
        weight=_make_cursor(weight, weight_strides, counts),
        y=y,
        x=x,
        height=height,
        width=width,
        lanes=active_lanes,
        last_lanes=(channels - 1) % active_lanes + 1,
        # A group takes `taps` cycles to compute, and one cycle for each result to requantise.
        pause=max(active_lanes - taps, 0),
        scale=scale,
        target=addresses[layer.target] if layer.target else 0,
        run=layer.target.run if layer.target else 1,
    )


def _read_pattern(
    layer: EngineLayer, lanes: int, addresses: dict[EngineBuffer, int]
) -> tuple[Loops, int, Loops]:
    """Return how an FPGA layer reads its input: window loop counts, start address and strides."""
    buffer = layer.source.buffer
    (_, height, width, depth) = layer.weights.shape
    start = addresses[buffer]
    if layer.kind is EngineOperation.LOAD:
        return (1, 1, 1), 0, (0,) * 6
    if layer.flat:
        # The whole buffer is one window: a loop over a run's bytes, inside a loop over the runs.
        runs = buffer.size // buffer.run
        return (buffer.run, runs, 1), start, (1, buffer.words(lanes) // runs * lanes, 0, 0, 0, 0)
    offsets = buffer.offsets(layer.source.index, lanes)
    row_stride, column_stride, channel_stride = strides(offsets) or ()
    start += int(offsets.flat[0]) - layer.before[0] * row_stride - layer.before[1] * column_stride
    # From one group of output channels to the next, the input address stays if filters read all
    # channels. It moves by one channel if only one lane works, and otherwise by a word.
    group_stride = {
        EngineOperation.ACROSS: 0,
        EngineOperation.SEND: channel_stride,
        EngineOperation.COPY: channel_stride,
    }.get(layer.kind, lanes)
    window_strides = layer.dilation[1] * column_stride, layer.dilation[0] * row_stride
    if layer.other:
        # An ADD: the window's second row is the same element of the other input.
        window_strides = 0, addresses[layer.other.buffer] - addresses[buffer]
    steps = (
        channel_stride,
        *window_strides,
        group_stride,
        layer.stride[1] * column_stride,
        layer.stride[0] * row_stride,
    )
    return (depth, width, height), start, steps
