"""Log-mel features and MFCC, step for step as ``features/mel.c.j2`` computes them."""

from __future__ import annotations

from collections.abc import Iterator
from math import log, log2, log10, sqrt

import numpy as np

from tinymlaas.contract.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import tables
from tinymlaas.models.features.arithmetic import ARITHMETICS
from tinymlaas.models.features.fourier import Fourier

PER_OCTAVE = {"db": 10 * log10(2), "ln": log(2), "log10": log10(2)}
LEAST_ENERGY = 1e-30


class MelPlan:
    """The numbers of a front end. `units` has the size of 1 in what `raw` returns."""

    def __init__(self, found: Definition) -> None:
        """Make the tables."""
        self.found = found
        self.arithmetic = numbers = ARITHMETICS[found.arithmetic]
        self.fourier = Fourier(found.fft, numbers)
        self.window = numbers.table(tables.window(found, found.window))
        self.emphasis = numbers.table(np.array(found.preemphasis))
        filters = tables.mel_filters(found)
        largest = float(filters.max()) or 1.0
        self.bands = tables.Bands.of(numbers.table(filters / largest))
        # Energies are computed without these factors, which the logarithm makes one addend.
        gain = largest * (found.resolution / (1 + self.fourier.halved)) ** found.power
        self.offset = numbers.constant(found.log_offset / gain)
        self.gain = numbers.logarithm(log2(gain))
        self.floor = numbers.logarithm(log2(max(found.log_floor, LEAST_ENERGY)))
        self.depth = numbers.logarithm(found.top_db / PER_OCTAVE["db"])
        self.dct = numbers.table(tables.dct(found)) if found.coefficients else None
        unit = numbers.log_unit * PER_OCTAVE[found.log]
        self.units = np.full(
            found.width, unit * (sqrt(2 / found.bands) if found.coefficients else 1)
        )

    def raw(self, signal: Array, start: int, frames: int) -> Array:
        """Return [clips, frames, width] for `signal` [clips, samples], from `start` on."""
        found, numbers = self.found, self.arithmetic
        before = np.pad(signal, ((0, 0), (1, 0)))[:, :-1]
        signal = numbers.emphasised(signal, before, self.emphasis)
        if found.center:
            ends = ((0, 0), (found.padding, found.padding))
            signal = np.pad(signal, ends, "reflect" if found.pad == "reflect" else "constant")
        windows = framed(signal, start + found.padding, frames, found)
        parts = [self._logs(part) for part in in_blocks(windows)]
        logs = np.concatenate(parts).reshape(len(signal), frames, found.bands)
        most = logs.max(axis=(1, 2), keepdims=True)
        if found.top_db:
            logs = np.maximum(logs, most - self.depth)
        if found.relative:
            logs = logs - most
        if self.dct is None:
            return logs
        sums = np.zeros((len(signal), frames, found.coefficients), logs.dtype)
        for band in range(found.bands):
            sums += numbers.times(logs[..., band, None], self.dct[:, band])
        return sums

    def _logs(self, windows: Array) -> Array:
        numbers, bands = self.arithmetic, self.bands
        frames, exponents = numbers.scaled(numbers.times(windows, self.window))
        energies = numbers.energy(*self.fourier.of(frames), exponents, self.found.power)
        sums = np.tile(self.offset, (len(frames), self.found.bands, 1))
        firsts = np.cumsum(bands.counts) - bands.counts
        for tap in range(bands.counts.max()):
            wide = np.flatnonzero(bands.counts > tap)
            read, weights = energies[:, bands.starts[wide] + tap], bands.weights[firsts[wide] + tap]
            sums[:, wide] = numbers.add(sums[:, wide], numbers.weighted(read, weights))
        return np.asarray(np.maximum(numbers.log2(sums) + self.gain, self.floor))


def framed(signal: Array, start: int, frames: int, found: Definition) -> Array:
    """Return a view [clips, frames, …, window] of `signal` [clips, samples, …]."""
    windows = np.lib.stride_tricks.sliding_window_view(signal, found.window, axis=1)
    return windows[:, start :: found.hop][:, :frames]


def in_blocks(windows: Array) -> Iterator[Array]:
    """Yield all `windows` [clips, frames, …] in order, as many at a time as a cache holds."""
    clips, frames = windows.shape[:2]
    step = max((1 << 16) // windows[0, 0].size, 1)
    for first in range(0, clips * frames, step):
        yield windows[np.divmod(np.arange(first, min(first + step, clips * frames)), frames)]
