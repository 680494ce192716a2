"""Lays out the int8 weights of float layers that round their inputs to 16 bits."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from tinymlaas.compiler.layers.float32 import ConvolutionF32, RecurrentF32Layer
from tinymlaas.compiler.packers.float32 import gate_matrices
from tinymlaas.compiler.packers.layouts import pack_blocks
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.models.arrays import Array
from tinymlaas.models.int8_weights import split_rounded_rows

MAX_INT32_TAPS = 512
"""So many products of an int8 weight and an int16 input always fit an int32."""


class Tile(NamedTuple):
    """A block of a weight matrix that a kernel reads at once: `rows` rows by `taps` columns.

    If they are `paired`, two neighbours b and a are stored as the int16 256 a + b.
    A kernel that loads ahead gets `spare_bytes` of zeros after the last tile.
    """

    rows: int
    taps: int
    paired: bool = False
    spare_bytes: int = 0


def count_dropped_bits(taps: int) -> int:
    """Return by how many bits a sum of `taps` products is shifted to fit an int32."""
    return ((taps - 1) // MAX_INT32_TAPS).bit_length()


@packer("dense-int8-weights/1")
def pack_dense(layer: ConvolutionF32, *, tile: Tile) -> dict[str, Array]:
    """Pack a float dense layer as int8 weights in blocks of shape `tile`, scales and biases.

    Raises:
        CannotPack: a row's weights are not int8 multiples of one scale.
    """
    weights, scales = _pack_matrix(layer.weights.reshape(len(layer.weights), -1), Tile(*tile))
    return {"weights": weights, "scales": scales, "bias": layer.bias}


@packer("recurrent-int8-weights/1")
def pack_rounded_recurrent(
    layer: RecurrentF32Layer, *, tile: Tile, block: int, joined: bool
) -> dict[str, Array]:
    """Pack a float LSTM or GRU in which some weight matrices are quantised to int8.

    Those are stored with their scales, in blocks of shape `tile`. The others stay float, in blocks
    of `block` rows.
    """
    arrays = {}
    matrices = gate_matrices(layer, joined=joined)
    biases = {name: bias for name, (_, bias) in matrices.items()}
    if layer.kind == "lstm" and is_rounded(layer, "gates"):  # that product adds to the input's
        biases = {"input": biases["input"] + biases["gates"]}
    for name, (weights, _) in matrices.items():
        row_padding = (0, 0)
        if is_rounded(layer, name):
            arrays[f"{name}_weights"], arrays[f"{name}_scales"] = _pack_matrix(weights, Tile(*tile))
        else:
            row_padding = (0, -len(weights) % block)
            arrays[f"{name}_weights"] = pack_blocks(np.pad(weights, (row_padding, (0, 0))), block)
        if name in biases:
            arrays[f"{name}_bias"] = np.pad(biases[name], row_padding)
    return arrays | ({} if layer.peepholes is None else {"peepholes": layer.peepholes})


def is_rounded(layer: RecurrentF32Layer, matrix: str) -> bool:
    """Return whether the gate matrix named `matrix` (see `gate_matrices`) has int8 weights."""
    return layer.int16_inputs[0 if matrix == "input" else 1]


def _pack_matrix(rows: Array, tile: Tile) -> tuple[Array, Array]:
    """Return the int8 weights of `rows`, tile by tile, and each row's scale.

    The scales make up for the bits that the kernel drops from long sums.
    """
    if (steps_and_scales := split_rounded_rows(rows)) is None:
        raise CannotPack("its weights are not multiples of a scale, as the module's int8 are")
    steps, scales = steps_and_scales
    steps = np.pad(steps, ((0, -len(rows) % tile.rows), (0, -rows.shape[1] % tile.taps)))
    tiles = steps.reshape(len(steps) // tile.rows, tile.rows, -1, tile.taps)
    stream = tiles.swapaxes(1, 2).flatten()
    if tile.paired:
        # In the int16 256 a + b, a negative low byte b borrows 1 from the high byte.
        stream[1::2] -= stream[::2] < 0
        stream = np.pad(stream, (0, tile.rows * tile.taps))  # that kernel loads one tile ahead
    stream = np.pad(stream, (0, tile.spare_bytes))
    return stream, scales * np.float32(1 << count_dropped_bits(rows.shape[1]))
