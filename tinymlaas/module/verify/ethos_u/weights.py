"""Reads an operation's weights, biases and scales in the order in which the NPU consumes them.

A weight stream is compressed, and ordered for the hardware. It is ordered by *blocks* of output
channels, which consist of *microblocks*, and by *subkernels*, the pieces of a large kernel. A *tap*
is one position in the kernel. Incomplete groups are padded with zeros.

To undo that, the functions `_u55_weight_order` and `_u85_weight_order` list where each weight of a
stream belongs in the order OHWI: output channel, kernel row, kernel column, input channel.

IFM and OFM are the input and output feature maps. The sizes of blocks and groups in this file are
fixed by the hardware.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.module.verify.ethos_u.commands import BadStream, Npu, Operation, UnsupportedCommand
from tinymlaas.module.verify.ethos_u.memory import Memory, element_dtype
from tinymlaas.system.recent_values import RecentValues

_RECORD = 10  # bytes of one channel's bias, scale and shift
_SUBKERNEL = 8  # larger kernels are taken in pieces
_MICROBLOCK_PIXELS = (1, 2, 4, 4, 8, 16)  # on a U85, indexed by bits 8-10 of ACC_FORMAT
_FAST_HEADER = 32  # bytes before the weights in the U85's fast format
_NONE = -1  # in place of a tap or a weight's number: padding


@dataclass(frozen=True)
class _WeightLayout:
    """The parameters that determine the order of weights in an Ethos-U weight stream.

    `block` and `microblock` count output channels.
    """

    npu: Npu
    outputs: int
    kernel: tuple[int, int]
    inputs: int
    stride: tuple[int, int]
    dilation: tuple[int, int]
    block: int
    microblock: int
    depthwise: bool
    kernel_first: bool  # the order that goes through all taps for a few input channels at a time
    wide: bool  # inputs of 16 bits
    sparse: bool
    fast: bool  # the U85's simpler compression; see `_decode_fast_format`

    def subkernels(self, axis: int) -> list[range]:
        """Return the rows or columns of each subkernel that the NPU splits a large kernel into."""
        size = self.kernel[axis]
        step = _SUBKERNEL // self.dilation[axis]
        return [range(first, min(first + step, size)) for first in range(0, size, step)]

    def weight_indices(self, outputs: Array, taps: list[int], inputs: Array) -> Array:
        """Return flat OHWI weight indices as [output group, tap, input group, output, input]."""
        o = outputs[:, None, None, :, None]
        i = inputs[:, None, :]
        t = np.array(taps)[:, None, None, None]
        number = (o * self.kernel[0] * self.kernel[1] + t) * self.inputs + i
        return np.where((o < self.outputs) & (t != _NONE) & (i < self.inputs), number, _NONE)


# Every sample and every stripe of a layer has the same weights.
_DECODED = RecentValues[tuple[_WeightLayout, tuple[bytes, ...]], Array](256 << 20)


def decode_weights(op: Operation, memory: Memory) -> Array:
    """Decode an NPU convolution's weights to OHWI order; I is 1 if it is depthwise."""
    npu = op.npu
    depthwise = op.kind == "DEPTHWISE"
    if op.bits("KERNEL_STRIDE", 5, 1):
        raise UnsupportedCommand(
            "subkernels of 4×4, one way in which the NPU splits a convolution kernel"
        )
    microblock = 4 if npu.macs == 32 else 8
    if npu.is_u85:
        microblock = npu.macs // 8 // _MICROBLOCK_PIXELS[op.bits("ACC_FORMAT", 8, 3)]
    layout = _WeightLayout(
        npu=npu,
        outputs=op.size("OFM_DEPTH"),
        kernel=op.kernel,
        inputs=1 if depthwise else op.size("IFM_DEPTH"),
        stride=op.stride,
        dilation=op.dilation,
        block=op.size("OFM_BLK_DEPTH"),
        microblock=microblock,
        depthwise=depthwise,
        kernel_first=bool(op.bits("KERNEL_STRIDE", 2, 1)) and not depthwise,
        wide=element_dtype(op, "IFM").itemsize == 2,
        sparse=npu.is_u85 and bool(op.bits("WEIGHT_FORMAT", 4, 1)),
        fast=npu.is_u85 and bool(op.bits("WEIGHT_FORMAT", 0, 1)),
    )
    count = 1 if layout.fast else npu.weight_decoder_count
    streams = tuple(_read_stream(op, memory, "WEIGHT", n).tobytes() for n in range(count))
    weights = _DECODED.get((layout, streams))
    if weights is None:
        weights = _streams_to_ohwi(layout, streams)
        _DECODED.put((layout, streams), weights, weights.nbytes + sum(map(len, streams)))
    return weights


def decode_biases_and_scales(op: Operation, memory: Memory) -> tuple[Array, Array, Array]:
    """Return bias, scale and shift of each output channel."""
    records = np.zeros((op.size("OFM_DEPTH"), _RECORD), np.int64)
    cores = 1 if op.npu.is_u85 else op.npu.weight_decoder_count
    for core in range(cores):
        core_records = records[core::cores]
        data = _read_stream(op, memory, "SCALE", core)
        if len(data) < core_records.size:
            raise BadStream("it has fewer scales than channels in an NPU operation's output")
        core_records[:] = data[: core_records.size].reshape(core_records.shape)
    # A record has the bias up to byte `bias_end`, then the scale up to `scale_end`, then the shift.
    # Both numbers are little-endian, and the bias is signed.
    bias_end, scale_end = (6 if op.bits("ACC_FORMAT", 0, 2) else 4, 8) if op.npu.is_u85 else (5, 9)
    bias, scale = (
        (part << 8 * np.arange(part.shape[1])).sum(axis=1)
        for part in (records[:, :bias_end], records[:, bias_end:scale_end])
    )
    # The subtraction extends the bias's sign. The shift has 6 bits.
    return bias - (bias >> 8 * bias_end - 1 << 8 * bias_end), scale, records[:, scale_end] & 63


def _read_stream(op: Operation, memory: Memory, name: str, number: int) -> Array:
    """Return the bytes of the WEIGHT or SCALE stream (`name`) with this `number`."""
    length = op.bits(f"{name}{number}_LENGTH")
    start = op.bits(f"{name}{number}_BASE") if length else 0
    return memory.region_view(op.bits(f"{name}_REGION"), start, length)


def _streams_to_ohwi(layout: _WeightLayout, streams: tuple[bytes, ...]) -> Array:
    """Decompress `streams`, and put each weight at its index in an OHWI array."""
    order = _u85_weight_order if layout.npu.is_u85 else _u55_weight_order
    orders = [
        np.concatenate([np.zeros(0, np.int64), *(part.ravel() for part in order(layout, decoder))])
        for decoder in range(layout.npu.weight_decoder_count)
    ]
    if layout.fast:  # one stream, in which the decoders take turns
        _, depth, taps = _u85_block_sizes(layout)
        weights_per_turn = layout.microblock * depth * taps // len(orders)
        orders = [
            np.stack(
                [decoder_order.reshape(-1, weights_per_turn) for decoder_order in orders], axis=1
            ).ravel()
        ]
    weights = np.zeros((layout.outputs, *layout.kernel, layout.inputs), np.int16)
    for ohwi_indices, stream in zip(orders, streams, strict=True):
        values = _decode_fast_format(stream) if layout.fast else _decompress_weights(stream)
        is_weight = ohwi_indices != _NONE
        if len(values) < len(ohwi_indices) or values[: len(ohwi_indices)][~is_weight].any():
            raise BadStream("its weights are not those of its kernel's shape")
        weights.reshape(-1)[ohwi_indices[is_weight]] = values[: len(ohwi_indices)][is_weight]
    return weights


def _decompress_weights(stream: bytes) -> Array:
    from ethosu import mlw_codec

    return np.array(mlw_codec.decode(bytearray(stream)) if stream else [], np.int16)


def _decode_fast_format(stream: bytes) -> Array:
    """Decode the U85's fast format: bytes with an offset, or 2 or 4 bits that index a palette."""
    header = int.from_bytes(stream[:_FAST_HEADER], "little")
    data = np.frombuffer(stream[_FAST_HEADER:], np.uint8)
    # Bit 0 selects plain bytes, whose offset is byte 13. Otherwise bit 1 selects indices of 2 bits.
    if header & 1:
        return data.view(np.int8).astype(np.int16) - int.from_bytes(stream[13:14], signed=True)
    # The palette has 16 entries of 9 bits, from bit 112 on. The lowest bit of each is its sign.
    entries = np.array([header >> 112 + 9 * n & 511 for n in range(16)])
    palette = np.where(entries & 1, -(entries >> 1), entries >> 1)
    width = 2 if header & 2 else 4
    return np.ravel(palette[data[:, None] >> np.arange(0, 8, width) & (1 << width) - 1])


def _index_rows(first: int, count: int, size: int) -> Array:
    """Return the numbers from `first` in rows of `size`, as many rows as `count` needs."""
    return first + np.arange(-(-count // size) * size).reshape(-1, size)


def _u55_weight_order(layout: _WeightLayout, core: int) -> Iterator[Array]:
    """Yield weight indices in the stream order of one U55 or U65 core; cores alternate."""
    cores = layout.npu.weight_decoder_count
    own_outputs, block = (
        len(range(core, total, cores)) for total in (layout.outputs, layout.block)
    )
    depth = 16 if layout.kernel_first or layout.wide else 32
    taps_per_step = (
        4 if layout.depthwise else (2 if layout.wide else 4) if layout.kernel_first else 1
    )
    blocks = (
        range(0, own_outputs, block),
        range(0, layout.inputs, depth),
        layout.subkernels(0),
        layout.subkernels(1),
    )
    for first_output, first_input, rows, columns in product(*blocks):
        outputs = (
            _index_rows(first_output, min(block, own_outputs - first_output), layout.microblock)
            * cores
            + core
        )
        taps = [y * layout.kernel[1] + x for y in rows for x in columns]
        taps += [_NONE] * (-len(taps) % taps_per_step)
        if layout.depthwise:
            yield layout.weight_indices(outputs, taps, _index_rows(0, 1, 1))
        elif layout.kernel_first:
            for inputs in _index_rows(first_input, min(depth, layout.inputs - first_input), 8):
                yield layout.weight_indices(outputs, taps, inputs[None])
        else:
            yield layout.weight_indices(outputs, taps, _index_rows(first_input, depth, 8))


def _u85_block_sizes(layout: _WeightLayout) -> tuple[int, int, int]:
    """Return a U85's input channels per block and per microblock, and its taps per step."""
    if layout.depthwise:
        return 1, 1, 10
    if layout.kernel_first:
        return (
            16,
            8 if layout.wide and not layout.sparse else 16,
            10 if layout.wide or layout.sparse else 5,
        )
    if layout.sparse:
        depth = 64 if layout.wide else 128
    else:
        depth = 32 if layout.npu.macs <= 256 and layout.microblock == 16 else 64
    return depth, depth, 1


def _u85_weight_order(layout: _WeightLayout, decoder: int) -> Iterator[Array]:
    """Yield weight indices in the stream order of one Ethos-U85 weight decoder.

    The decoders take four output channels in turn.
    """
    depth, microblock_depth, taps_per_step = _u85_block_sizes(layout)
    group = 1 if layout.depthwise else 16 if layout.sparse else 8
    decoder_mask = np.arange(layout.microblock) // 4 % layout.npu.weight_decoder_count == decoder
    for number, first_output in enumerate(range(0, layout.outputs, layout.block)):
        outputs = _index_rows(
            first_output, min(layout.block, layout.outputs - first_output), layout.microblock
        )[:, decoder_mask]
        # Every other block of outputs takes the input channels in reverse order.
        first_inputs = range(0, layout.inputs, depth)[:: -1 if number % 2 else 1]
        for first_input, columns, rows in product(
            first_inputs, layout.subkernels(1), layout.subkernels(0)
        ):
            taps = _u85_tap_order(layout, rows, columns, taps_per_step)
            for start in range(
                first_input, min(first_input + depth, layout.inputs), microblock_depth
            ):
                yield layout.weight_indices(
                    outputs, taps, _index_rows(start, microblock_depth, group)
                )


def _u85_tap_order(
    layout: _WeightLayout, rows: range, columns: range, taps_per_step: int
) -> list[int]:
    """Return a subkernel's taps in Ethos-U85 order: by stride phase, in serpentine rows."""
    down, across = layout.stride if layout.depthwise or layout.kernel_first else (1, 1)
    taps = [
        y * layout.kernel[1] + x
        for top, left in product(range(down), range(across))
        for line, y in enumerate(rows[top::down])
        for x in columns[left::across][:: -1 if line % 2 else 1]
    ]
    taps += [_NONE] * (-len(taps) % taps_per_step)
    padding_taps = 0
    if layout.depthwise and (layout.wide or layout.npu.macs > 256):
        padding_taps = 2 if layout.npu.macs <= 512 else 6
    runs = (
        taps[start : start + taps_per_step] + [_NONE] * padding_taps
        for start in range(0, len(taps), taps_per_step)
    )
    return [tap for run in runs for tap in run]
