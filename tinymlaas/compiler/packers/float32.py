"""Lays out the weights of float layers, in blocks of channels that are computed together."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers.float32 import ConvolutionF32, RecurrentF32Layer
from tinymlaas.compiler.packers.compact import factor_int8
from tinymlaas.compiler.packers.layouts import pack_blocks
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.models.arrays import Array


@packer("conv-f32/1")
def pack_conv(layer: ConvolutionF32, *, block: int, groups: int, int8: bool) -> dict[str, Array]:
    """Pack a float convolution's weights, group by group, in blocks of `block` channels.

    With `int8`, the weights are stored as int8 with one scale for each channel.

    Raises:
        CannotPack: `int8` is set, but the weights are not multiples of such a scale.
    """
    rows = layer.weights.reshape(len(layer.weights), -1)
    scales = layer.scales
    if int8:
        if (factors := factor_int8(rows)) is None:
            raise CannotPack("its weights are not multiples of a scale, as the module's int8 are")
        rows, scales = factors
    weights = np.concatenate([pack_blocks(group, block) for group in np.split(rows, groups)])
    return {"weights": weights, "bias": _join_scaling(layer.bias, scales, layer.zero_points)}


@packer("sliding-conv-f32/1")
def pack_sliding_conv(layer: ConvolutionF32, *, block: int, columns: int) -> dict[str, Array]:
    """Pack a float convolution for the sliding kernel, in blocks of `block` output channels.

    Each filter is `columns` wide, and is ordered [row, input channel, column]. If the channels do
    not fill the last block, it overlaps the previous one.
    """
    channels = len(layer.weights)
    depth = layer.weights.shape[3]
    rows = layer.weights.reshape(channels, -1, columns, depth).swapaxes(2, 3).reshape(channels, -1)
    if rest := channels % block:
        rows = np.concatenate([rows[:-rest], rows[-block:]])
    return {"weights": pack_blocks(rows, block), "bias": layer.bias}


@packer("depthwise-f32/1")
def pack_depthwise(layer: ConvolutionF32, *, block: int) -> dict[str, Array]:
    """Pack a float depthwise layer's weights in blocks of `block` channels."""
    rows = layer.weights.reshape(-1, layer.weights.shape[3]).T
    bias = _join_scaling(layer.bias, layer.scales, layer.zero_points)
    return {"weights": pack_blocks(rows, block), "bias": bias}


def _join_scaling(bias: Array, *scaling: Array | None) -> Array:
    """Return a row for each channel: its bias and, for int8 weights, its scale and zero point."""
    columns = [column.astype(np.float32) for column in scaling if column is not None]
    return np.stack([bias, *columns], axis=1) if columns else bias


@packer("recurrent-f32/1")
def pack_recurrent(layer: RecurrentF32Layer, *, block: int, joined: bool) -> dict[str, Array]:
    """Pack a float LSTM's or GRU's weights and biases, padded to blocks of `block` rows.

    An LSTM's peephole weights are added unchanged. See `gate_matrices` for `joined`.
    """
    arrays = {}
    for name, (weights, bias) in gate_matrices(layer, joined=joined).items():
        row_padding = (0, -len(weights) % block)
        arrays[f"{name}_weights"] = pack_blocks(np.pad(weights, (row_padding, (0, 0))), block)
        arrays[f"{name}_bias"] = np.pad(bias, row_padding)
    return arrays | ({} if layer.peepholes is None else {"peepholes": layer.peepholes})


def count_first_rows(layer: RecurrentF32Layer) -> int:
    """Return how many rows of the recurrent weights can be multiplied before any gate is known.

    That is all rows, except in a GRU that applies its reset gate before the multiplication.
    """
    # Element 1 is the recurrent weights. A GRU's two gates have `size` rows each.
    rows, size = layer.weights[1].shape
    return int(rows if layer.kind == "lstm" or layer.reset_after else 2 * size)


def gate_matrices(layer: RecurrentF32Layer, *, joined: bool) -> dict[str, tuple[Array, Array]]:
    """Return the weights and biases of each matrix product in an LSTM or GRU step, by name.

    `joined` selects the layout of ``cells_f32.c.j2``, in which an LSTM's input weights and
    recurrent weights can form one matrix.
    """
    layer, first = _reorder_gates(layer), count_first_rows(layer)
    (inputs, recurrent) = layer.weights
    (input_bias, bias) = layer.biases
    size = recurrent.shape[1]
    # One product takes input and state together, unless each needs a scale of its own.
    if joined and layer.kind == "lstm" and not any(layer.int16_inputs):
        return {"gates": (np.hstack([inputs, recurrent]), input_bias + bias)}
    if joined and layer.kind == "gru":
        # That layout has the rows of the GRU's candidate state first, before those of its gates.
        inputs = np.roll(inputs, size, axis=0)
        input_bias = np.roll(input_bias, size)
    matrices = {"input": (inputs, input_bias), "gates": (recurrent[:first], bias[:first])}
    if first < len(recurrent):  # the rest of a GRU's rows need the reset gate
        matrices["hidden"] = recurrent[first:], bias[first:]
    return matrices


def _reorder_gates(layer: RecurrentF32Layer) -> RecurrentF32Layer:
    """Return `layer` with its rows in the order that ``recurrent_f32.c.j2`` expects.

    An LSTM's output gate comes first, because with peepholes it is computed apart from the others.
    """
    if layer.kind != "lstm":
        return layer
    # Exchange the first two of the four gates.
    order = np.arange(len(layer.biases[0])).reshape(4, -1)[[1, 0, 2, 3]].ravel()
    inputs, recurrent, input_bias, bias = (array[order] for array in layer.weights + layer.biases)
    return replace(layer, weights=(inputs, recurrent), biases=(input_bias, bias))
