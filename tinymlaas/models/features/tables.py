"""Windows, mel filters and the DCT, as librosa, torchaudio and ``tf.signal`` define them."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.feature_keys import Definition
from tinymlaas.models.arrays import Array

_COSINES = {"hann": 0.5, "hamming": 0.46, "rectangular": 0.0}
# Slaney's scale is linear below this frequency, and has 27 steps from there to 6.4 times as much.
_KNEE_HERTZ, _KNEE_MELS, _LOG_STEP = 1000.0, 15.0, np.log(6.4) / 27


@dataclass(frozen=True, eq=False)
class Bands:
    """A matrix whose rows are zero but for one run each: its `starts`, `counts` and `weights`."""

    starts: Array
    counts: Array
    weights: Array

    @staticmethod
    def of(matrix: Array) -> Bands:
        """Return the runs of a matrix."""
        used = matrix != 0
        starts = used.argmax(axis=1)
        ends = np.where(used.any(axis=1), used.shape[1] - used[:, ::-1].argmax(axis=1), starts)
        runs = [row[start:end] for row, start, end in zip(matrix, starts, ends, strict=True)]
        return Bands(starts, ends - starts, np.concatenate(runs))

    @property
    def end(self) -> int:
        """One more than the last column that is read."""
        return int((self.starts + self.counts).max())

    @property
    def runs(self) -> Array:
        """Start and count of each row, for a kernel."""
        runs = np.stack([self.starts, self.counts], axis=1)
        return runs.astype(np.uint16 if self.end < 1 << 16 else np.uint32)


def window(found: Definition, length: int) -> Array:
    """Return the window function. ``tf.signal`` makes one of odd length symmetric."""
    periodic = found.periodic and not (found.like == "tf.signal" and length % 2)
    depth = _COSINES[found.window_function]
    return 1 - depth - depth * np.cos(2 * np.pi * np.arange(length) / (length - 1 + periodic))


def mel_filters(found: Definition) -> Array:
    """Return the triangles [bands, bins]. They are straight in hertz; ``tf.signal``'s in mels."""
    bins, half = found.fft // 2 + 1, found.sample_rate / 2
    hertz = np.linspace(0, half // 1 if found.like == "torchaudio" else half, bins)
    if found.like == "librosa":
        hertz = np.arange(bins) * found.sample_rate / found.fft
    slaney = found.mel_scale == "slaney"
    low, high = _mels(np.array([found.low, found.high]), slaney)
    mels = np.linspace(low, high, found.bands + 2)[:, None]
    edges = _hertz(mels, slaney)
    places, corners = (_mels(hertz, slaney), mels) if found.like == "tf.signal" else (hertz, edges)
    left, middle, right = corners[:-2], corners[1:-1], corners[2:]
    triangles = np.minimum((places - left) / (middle - left), (right - places) / (right - middle))
    triangles = np.maximum(np.round(triangles, 12), 0)
    return np.asarray(triangles * 2 / (edges[2:] - edges[:-2]) if found.mel_norm else triangles)


def _mels(hertz: Array, slaney: bool) -> Array:
    if not slaney:
        return np.asarray(2595 * np.log10(1 + hertz / 700))
    above = _KNEE_MELS + np.log(np.maximum(hertz, _KNEE_HERTZ) / _KNEE_HERTZ) / _LOG_STEP
    return np.where(hertz < _KNEE_HERTZ, hertz * _KNEE_MELS / _KNEE_HERTZ, above)


def _hertz(mels: Array, slaney: bool) -> Array:
    if not slaney:
        return np.asarray(700 * (10 ** (mels / 2595) - 1))
    above = _KNEE_HERTZ * np.exp(_LOG_STEP * (mels - _KNEE_MELS))
    return np.where(mels < _KNEE_MELS, mels * _KNEE_HERTZ / _KNEE_MELS, above)


def dct(found: Definition) -> Array:
    """Return the DCT-II [coefficients, bands] without its factor √(2 / bands).

    It is orthonormal then, except that ``tf.signal`` leaves the first row √2 times larger.
    """
    angles = np.outer(np.arange(found.coefficients), np.arange(found.bands) + 0.5)
    matrix = np.cos(np.pi / found.bands * angles)
    matrix[0] *= 1 if found.like == "tf.signal" else np.sqrt(0.5)
    return np.asarray(matrix)
