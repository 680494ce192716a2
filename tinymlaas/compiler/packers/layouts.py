"""Lays out a layer's constants as one stream of words, in the order in which they are read."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.models.arrays import Array

Int8 = NDArray[np.int8]
Words = NDArray[np.uint32]


def as_words(values: Array, element: str = "<i4") -> Words:
    """Return `values`, wrapped to the type `element`, with the last axis packed into words."""
    return np.ascontiguousarray(values.astype(element)).view("<u4")


def interleave(size: int, *parts: Words) -> Words:
    """Interleave per-channel constants in blocks of `size` channels, in the order a kernel reads.

    A short last block overlaps the one before. Each part is indexed [channel, step, word]. In a
    block, all channels of one step follow each other.
    """
    channels = len(parts[0])
    # The channels of each block. The last block begins early enough to be full.
    rows = np.minimum(np.arange(0, channels, size), channels - size)[:, None] + np.arange(size)
    return np.hstack([part[rows].swapaxes(1, 2).reshape(len(rows), -1) for part in parts])


def pack_byte_blocks(weights: Int8) -> Words:
    """Return blocks of four channels, with one word for the four weights of each tap."""
    return as_words(interleave(4, as_words(weights)[:, :, None]), "i1")


def vector_params(folded: FoldedLayer) -> Words:
    """Return blocks of four channels: a vector each of biases, multipliers and left shifts."""
    params = np.column_stack([folded.bias, folded.multipliers, -folded.right])
    return interleave(4, as_words(params)[:, :, None])


def fill_up(stream: Words, size: int) -> Words | None:
    """Return `stream` with zeros up to `size` words; None if it is longer."""
    return np.pad(stream.ravel(), (0, size - stream.size)) if stream.size <= size else None


def pad_taps(weights: Int8, step: int) -> Int8:
    """Pad each channel's row of weights with zeros to a multiple of `step` elements."""
    return np.pad(weights, ((0, 0), (0, -weights.shape[1] % step)))


def pack_in_runs(weights: Int8, run: int) -> Int8:
    """Interleave the weights of every four channels in runs of `run`; leftover channels follow."""
    block_channels = len(weights) - len(weights) % 4
    blocks = (
        weights[:block_channels].reshape(-1, 4, weights.shape[1] // run, run).transpose(0, 2, 1, 3)
    )
    return np.concatenate([blocks.ravel(), weights[block_channels:].ravel()])


def pack_blocks(rows: Array, width: int) -> Array:
    """Flatten a [channel, tap] weight matrix, interleaving each block of `width` channels."""
    return np.concatenate(
        [rows[start : start + width].T.ravel() for start in range(0, len(rows), width)]
    )
