"""Packs a convolution that is computed as plain ones: transposed, in groups or in segments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Any

import numpy as np

from tinymlaas.compiler.layers import ConvLayer, ConvolutionS16, ConvS16Layer, TransposeConvLayer
from tinymlaas.compiler.packers.registry import all_packers, packer
from tinymlaas.models.arrays import Array


def merge_groups(weights: Array, groups: int, merged: int) -> Array:
    """Merge every `merged` groups of a convolution into one, with block-diagonal weights."""
    channels, *window, depth = weights.shape
    wide = np.zeros((channels, *window, merged, depth), np.int8)
    outputs = np.arange(channels)
    # Each output channel has its weights at the place of its own group within the merged one.
    wide[outputs, :, :, outputs // (channels // groups) % merged] = weights
    return wide.reshape(channels, *window, -1)


def select_channels(
    layer: ConvLayer | TransposeConvLayer | ConvolutionS16, indices: Array
) -> dict[str, Any]:
    """Return the biases and scales of the output channels at `indices`, by the layer's fields.

    Pass them to `dataclasses.replace` to make a layer with only those channels.
    """
    if isinstance(layer, ConvolutionS16):
        s = layer.scaling
        count = len(layer.weights)
        names = ("bias", "multipliers", "shifts")
        fields: dict[str, Any] = {n: np.resize(getattr(s, n), count)[indices] for n in names}
        return {"scaling": replace(s, **fields)}
    q = layer.quant
    count = len(layer.bias)
    multipliers, shifts = (np.broadcast_to(n, count)[indices] for n in (q.multipliers, q.shifts))
    return {
        "bias": layer.bias[indices],
        "quant": replace(q, multipliers=multipliers, shifts=shifts),
    }


def stack_rows(arrays: Sequence[Array]) -> Array:
    """Stack `arrays` as the rows of one array, padded so that each row is word-aligned."""
    longest = max(array.size for array in arrays)
    length = longest + -longest % max(1, 4 // arrays[0].itemsize)
    return np.stack([np.pad(array.ravel(), (0, length - array.size)) for array in arrays])


@packer("conv-groups/1")
def pack_groups(
    layer: ConvLayer | ConvS16Layer, *, groups: int, inner: str, parameters: Mapping[str, object]
) -> dict[str, Array]:
    """Pack a grouped convolution as `groups` plain ones, each with the packer named `inner`.

    If the layer has more groups than that, neighbouring groups are merged.
    """
    layer_groups = layer.input_shape[3] // layer.weights.shape[3]
    weights = merge_groups(layer.weights, layer_groups, layer_groups // groups)
    packed = []
    for channels in np.split(np.arange(len(weights)), groups):
        part = replace(layer, weights=weights[channels], **select_channels(layer, channels))
        packed.append(all_packers()[inner](part, **parameters))
    return {key: stack_rows([group_arrays[key] for group_arrays in packed]) for key in packed[0]}


def segment_weights(weights: Array, *, vertical: bool, multiple: int) -> Array:
    """Return OHWI weights as one row of one channel, padded with zeros to a `multiple` of taps.

    They are in the order of a segment: row by row if it is `vertical`, or else column by column.
    """
    rows = (weights if vertical else weights.swapaxes(1, 2)).reshape(len(weights), -1)
    return np.pad(rows, ((0, 0), (0, -rows.shape[1] % multiple)))[:, None, :, None]


@packer("conv-segment/1")
def pack_segment(
    layer: ConvLayer | ConvS16Layer,
    *,
    vertical: bool,
    multiple: int,
    inner: str,
    parameters: Mapping[str, object],
) -> Mapping[str, Array]:
    """Pack a convolution as that of a segment, with the packer named `inner`."""
    weights = segment_weights(layer.weights, vertical=vertical, multiple=multiple)
    part = replace(
        layer,
        input_shape=(1, *weights.shape[1:]),
        output_shape=(1, 1, 1, len(weights)),
        weights=weights,
    )
    return all_packers()[inner](part, **parameters)


def phase_weights(
    weights: Array, stride: Sequence[int], rows: Sequence[int], columns: Sequence[int]
) -> Array:
    """Return the OHWI weights of a plain convolution that computes part of a transposed one.

    A phase is the set of output pixels with the same position modulo the stride. `rows` and
    `columns` each hold the first phase, the number of phases, and the filter's length. The phases'
    output channels are concatenated, and each filter is flipped.
    """
    down, across = stride
    padded_weights = np.pad(weights, ((0, 0), (0, down), (0, across), (0, 0)))
    phases = product(*(range(first, first + count) for first, count, _ in (rows, columns)))
    parts = [padded_weights[:, y::down, x::across][:, : rows[2], : columns[2]] for y, x in phases]
    return np.ascontiguousarray(np.concatenate(parts)[:, ::-1, ::-1])


@packer("conv-phases/1")
def pack_phases(
    layer: TransposeConvLayer | ConvolutionS16,
    *,
    rows: Sequence[int],
    columns: Sequence[int],
    inner: str,
    parameters: Mapping[str, object],
) -> Mapping[str, Array]:
    """Pack part of a transposed convolution as a plain one, with the packer named `inner`.

    `rows` and `columns` select the output pixels by their position modulo the stride; see
    `phase_weights`.
    """
    weights = phase_weights(layer.weights, layer.stride, rows, columns)
    numbers = select_channels(layer, np.arange(len(weights)) % len(layer.weights))
    kind = ConvS16Layer if isinstance(layer, ConvolutionS16) else ConvLayer
    part = kind(
        input_shape=(1, *weights.shape[1:]),
        output_shape=(1, 1, 1, len(weights)),
        weights=weights,
        **numbers,
    )
    return all_packers()[inner](part, **parameters)
