"""Windows, mel filters, the DCT and the filters of deltas, as each library defines them.

`definition.like` names the library that is imitated. Deltas are derivatives of features over time.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import factorial

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array

# The factor a in the window (1 - a) - a cos(2πn / N). Povey's is Hann's, raised to a power.
_COSINES = {"hann": 0.5, "hamming": 0.46, "rectangular": 0.0, "povey": 0.5}
_POVEY_POWER = 0.85
# Slaney's scale is linear below this frequency, and has 27 steps from there to 6.4 times as much.
_KNEE_HERTZ = 1000.0
_KNEE_MELS = 15.0
_LOG_STEP = np.log(6.4) / 27


@dataclass(frozen=True, eq=False)
class SparseFilterBank:
    """A sparse filter bank matrix: each row's nonzero run, as `starts`, `counts` and `weights`."""

    starts: Array
    counts: Array
    weights: Array

    @staticmethod
    def from_dense(matrix: Array) -> SparseFilterBank:
        """Compress a dense filter bank matrix to the nonzero run of each row."""
        used = matrix != 0
        starts = used.argmax(axis=1)
        ends = np.where(used.any(axis=1), used.shape[1] - used[:, ::-1].argmax(axis=1), starts)
        runs = [row[start:end] for row, start, end in zip(matrix, starts, ends, strict=True)]
        return SparseFilterBank(starts, ends - starts, np.concatenate(runs))

    @property
    def end(self) -> int:
        """One past the last FFT bin that any filter of the bank reads."""
        return int((self.starts + self.counts).max())

    @property
    def runs(self) -> Array:
        """Each filter's first FFT bin and number of bins, as the table that the C kernel reads."""
        runs = np.stack([self.starts, self.counts], axis=1)
        return runs.astype(np.uint16 if self.end < 1 << 16 else np.uint32)


def window(definition: Definition, length: int) -> Array:
    """Return the window function. ``tf.signal`` makes one of odd length symmetric."""
    periodic = definition.periodic and not (definition.like == "tf.signal" and length % 2)
    depth = _COSINES[definition.window_function]
    values = 1 - depth - depth * np.cos(2 * np.pi * np.arange(length) / (length - 1 + periodic))
    return np.asarray(values**_POVEY_POWER if definition.window_function == "povey" else values)


def mel_filters(definition: Definition) -> Array:
    """Return the triangular mel filter bank as a matrix [bands, bins].

    Those of TensorFlow and Kaldi are straight in mels, the others in hertz.
    """
    bins = definition.fft // 2 + 1
    half = definition.sample_rate / 2
    # The frequency of each bin. torchaudio rounds the highest one down to whole hertz.
    hertz = np.linspace(0, half // 1 if definition.like == "torchaudio" else half, bins)
    if definition.like in ("librosa", "kaldi"):
        hertz = np.arange(bins) * definition.sample_rate / definition.fft
    slaney = definition.mel_scale == "slaney"
    low, high = _hertz_to_mels(np.array([definition.low, definition.high]), slaney)
    mels = np.linspace(low, high, definition.bands + 2)[:, None]
    edges = _mels_to_hertz(mels, slaney)
    if definition.like == "python_speech_features":
        triangles = _whole_bin_filters(
            bins, np.floor((definition.fft + 1) * edges / definition.sample_rate)
        )
    elif definition.like in ("librosa", "torchaudio"):
        triangles = _triangular_filters(hertz, edges)
    else:
        triangles = _triangular_filters(_hertz_to_mels(hertz, slaney), mels)
    if definition.like == "tf.raw_ops":  # it leaves out what is less than half a bin above `low`
        triangles[:, : int(1.5 + definition.low / hertz[1])] = 0
    return np.asarray(
        triangles * 2 / (edges[2:] - edges[:-2]) if definition.mel_norm else triangles
    )


def _triangular_filters(positions: Array, corners: Array) -> Array:
    """Return a triangle for each three neighbouring `corners`, sampled at the bins' `positions`."""
    left = corners[:-2]
    middle = corners[1:-1]
    right = corners[2:]
    triangles = np.minimum(
        (positions - left) / (middle - left), (right - positions) / (right - middle)
    )
    return np.asarray(np.maximum(np.round(triangles, 12), 0))


def _whole_bin_filters(bins: int, corners: Array) -> Array:
    """Return triangular mel filters whose corners lie on whole FFT bins, which may coincide."""
    bin_numbers = np.arange(bins)
    left = corners[:-2]
    middle = corners[1:-1]
    right = corners[2:]
    rising = (bin_numbers - left) / np.maximum(middle - left, 1)
    falling = (right - bin_numbers) / np.maximum(right - middle, 1)
    return np.asarray(np.maximum(np.where(bin_numbers < middle, rising, falling), 0))


def _hertz_to_mels(hertz: Array, slaney: bool) -> Array:
    if not slaney:
        # HTK's mel scale.
        return np.asarray(2595 * np.log10(1 + hertz / 700))
    above = _KNEE_MELS + np.log(np.maximum(hertz, _KNEE_HERTZ) / _KNEE_HERTZ) / _LOG_STEP
    return np.where(hertz < _KNEE_HERTZ, hertz * _KNEE_MELS / _KNEE_HERTZ, above)


def _mels_to_hertz(mels: Array, slaney: bool) -> Array:
    if not slaney:
        return np.asarray(700 * (10 ** (mels / 2595) - 1))
    above = _KNEE_HERTZ * np.exp(_LOG_STEP * (mels - _KNEE_MELS))
    return np.where(mels < _KNEE_MELS, mels * _KNEE_HERTZ / _KNEE_MELS, above)


def dct_matrix(definition: Definition) -> Array:
    """Return the DCT-II [coefficients, bands] without its factor √(2 / bands).

    It is orthonormal then, except that TensorFlow leaves the first row √2 times larger.
    """
    angles = np.outer(np.arange(definition.coefficients), np.arange(definition.bands) + 0.5)
    matrix = np.cos(np.pi / definition.bands * angles)
    matrix[0] *= 1 if definition.like in ("tf.signal", "tf.raw_ops") else np.sqrt(0.5)
    return np.asarray(matrix)


def lifter_factors(definition: Definition) -> Array:
    """Return the liftering factor of each cepstral (MFCC) coefficient."""
    if not definition.lifter:
        return np.ones(definition.coefficients)
    angles = np.pi * np.arange(definition.coefficients) / definition.lifter
    return np.asarray(1 + definition.lifter / 2 * np.sin(angles))


def delta_matrices(definition: Definition, frames: int) -> Array:
    """Return [order, n, n]: the matrices that take n neighbouring frames to their deltas.

    The middle row serves all frames of a clip that are far enough from its ends.
    """
    half_width = definition.delta_window // 2
    offsets = np.arange(-half_width, half_width + 1)
    if definition.like == "librosa":
        # The derivative of a fitted polynomial of that order, which is the same in all its frames.
        fits = [np.linalg.pinv(np.vander(offsets, n + 1))[0] * factorial(n) for n in (1, 2)]
        return np.stack([np.tile(fit, (len(fit), 1)) for fit in fits[: definition.deltas]])
    # The taps that give the slope of the least-squares line through the neighbouring frames.
    slope = offsets / (offsets**2).sum()
    size = min(2 * half_width * definition.deltas + 1, frames)
    first_order = _edge_padded_filter_matrix(slope, size)
    # Kaldi repeats the frames at the ends once; the others repeat their deltas again.
    kaldi = definition.like == "kaldi"
    second_order = (
        _edge_padded_filter_matrix(np.convolve(slope, slope), size)
        if kaldi
        else first_order @ first_order
    )
    return np.stack([first_order, second_order][: definition.deltas])


def _edge_padded_filter_matrix(taps: Array, size: int) -> Array:
    """Return the matrix of a centred filter that sees the first and last frame beyond the ends."""
    matrix = np.zeros((size, size))
    rows = np.arange(size)
    for offset, tap in enumerate(taps, -(len(taps) // 2)):
        matrix[rows, (rows + offset).clip(0, size - 1)] += tap
    return matrix
