"""Spectrograms, log-mel and MFCC, step for step as ``features/mel.c.j2`` computes them.

The samples may have passed a filter; see `filtering`.
The steps are pre-emphasis, window, FFT, mel filters, logarithm, DCT (for MFCC) and deltas.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import log, log2, log10, sqrt
from typing import Any

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import tables
from tinymlaas.models.features.arithmetic import ARITHMETICS, bit_length
from tinymlaas.models.features.filtering import plan_filter
from tinymlaas.models.features.fourier import Fourier

# How much each kind of logarithm grows when its argument doubles: the factor to convert from log2.
PER_OCTAVE = {"db": 10 * log10(2), "ln": log(2), "log10": log10(2)}
# The lowest floor under an energy, which keeps its logarithm finite.
MIN_ENERGY = 1e-30
_MAX_INT32 = 2**31 - 1
_MAX_DELTA_TAP = 2  # delta filters are divided by this, since stored factors cannot exceed 1


class MelPlan:
    """The tables and constants that compute spectrogram, log-mel or MFCC features.

    `found` is the definition of the features. `units` has, for each feature, the real value of a 1
    in the result of `unscaled`.
    """

    def __init__(self, definition: Definition) -> None:
        """Precompute the window, FFT, mel filter and DCT tables for these feature settings."""
        self.found = definition
        self.arithmetic = arithmetic = ARITHMETICS[definition.arithmetic]
        self.fourier = Fourier(
            definition.fft, ARITHMETICS["fine"] if _needs_q30(definition) else arithmetic
        )
        # python_speech_features cuts a frame that is longer than its FFT.
        self.window = self.fourier.arithmetic.to_table(
            tables.window(definition, definition.window)[: definition.fft]
        )
        # The pre-emphasis factors: one for the whole signal, and one applied within each frame.
        self.emphasis = arithmetic.to_table(np.array(definition.preemphasis))
        self.frame_emphasis = arithmetic.to_table(np.array(definition.frame_preemphasis))
        self.bands, largest_weight = self._normalised_filters()
        # The value that one count of the signal has in the library that is imitated.
        count_value = definition.full_scale * (1 if definition.normalize else definition.resolution)
        if definition.filter_sos and not definition.normalize:
            # Fixed point takes the last 15 bits of a filter's result for a fraction.
            fraction_bits = 15 if definition.arithmetic == "fixed" else 0
            count_value *= 2.0 ** (fraction_bits - plan_filter(definition.filter_sos).exponent)
        # Energies are computed without these factors, which the logarithm makes one addend.
        # A `halved` FFT gives twice the spectrum.
        gain = largest_weight * (count_value / (1 + self.fourier.halved)) ** definition.power
        if definition.like == "python_speech_features":
            gain /= definition.fft
        # `offset` is added to each band before the logarithm. `gain` is added after it, and `floor`
        # is the lowest result. `frame_gain` and `frame_floor` do the same for a frame's energy.
        self.offset = arithmetic.constant(definition.log_offset / gain)
        self.gain = arithmetic.encode_log2(log2(gain))
        self.floor = arithmetic.encode_log2(log2(max(definition.log_floor, MIN_ENERGY)))
        self.frame_gain = arithmetic.encode_log2(2 * log2(count_value))
        energy_floor = max(definition.energy_floor, definition.log_floor, MIN_ENERGY)
        self.frame_floor = arithmetic.encode_log2(log2(energy_floor))
        # How far below a clip's loudest value `top_db` cuts off, as a logarithm of base 2.
        self.depth = arithmetic.encode_log2(definition.top_db / PER_OCTAVE["db"])
        self.dct = (
            arithmetic.to_table(tables.dct_matrix(definition)) if definition.coefficients else None
        )
        self.units = self._feature_units(gain)

    def _normalised_filters(self) -> tuple[tables.SparseFilterBank, float]:
        """Return the filters, and the factor that was taken out to make their largest weight 1."""
        definition = self.found
        table = self.arithmetic.to_table
        if definition.kind == "spectrogram":
            ones = np.ones(definition.bands, np.int64)
            return tables.SparseFilterBank(np.array(definition.bins), ones, table(ones)), 1.0
        filters = tables.mel_filters(definition)
        # One more filter, of ones, sums the energy of the whole spectrum.
        if definition.energy and not self.frame_energy:
            filters = np.vstack([filters, np.ones(filters.shape[1])])
        largest = float(filters.max()) or 1.0
        return tables.SparseFilterBank.from_dense(table(filters / largest)), largest

    def _feature_units(self, gain: float) -> Array:
        """Return each feature's unit, which holds the constant factors that were left out."""
        definition = self.found
        if definition.log == "none":
            return np.full(definition.width, gain)
        unit = self.arithmetic.log_unit * PER_OCTAVE[definition.log]
        units = np.full(definition.bands, unit)
        if definition.coefficients:
            units = unit * sqrt(2 / definition.bands) * tables.lifter_factors(definition)
        if definition.energy:
            units[0] = unit
        return np.concatenate([units, *[units * _MAX_DELTA_TAP] * definition.deltas])

    @property
    def frame_energy(self) -> bool:
        """Whether the energy is that of a frame's samples, as in Kaldi, not of its spectrum."""
        return self.found.energy and self.found.like == "kaldi"

    @property
    def saturates(self) -> bool:
        """Whether removing a frame's mean can exceed 32 bits, which pre-emphasis has filled."""
        return bool(self.found.preemphasis) and self.found.arithmetic == "fixed"

    @property
    def levels(self) -> int:
        """The number of log energies in a frame: one per mel band, plus one if `energy` is set."""
        return self.found.bands + int(self.found.energy)

    def deltas(self, frames: int) -> Array:
        """Return the delta filters for a clip of `frames` frames, as stored factors."""
        return self.arithmetic.to_table(tables.delta_matrices(self.found, frames) / _MAX_DELTA_TAP)

    def unscaled(self, signal: Array, start: int, frames: int) -> Array:
        """Compute unscaled features [clips, frames, width] of audio [clips, samples] from `start`
        on.
        """
        definition = self.found
        arithmetic = self.arithmetic
        # Each frame gets the normalising factor and exponent of its clip.
        gains = [
            np.repeat(clip_gains, frames)[:, None]
            for clip_gains in self._normalisation_gains(signal)
        ]
        parts = []
        first_frame = 0
        for part in iter_batches(self._cut_frames(signal, start, frames)):
            parts.append(
                self._log_bands(
                    part,
                    *(frame_gains[first_frame : first_frame + len(part)] for frame_gains in gains),
                )
            )
            first_frame += len(part)
        logs = np.concatenate(parts).reshape(len(signal), frames, self.levels)
        loudest = logs.max(axis=(1, 2), keepdims=True)
        if definition.top_db:
            logs = np.maximum(logs, loudest - self.depth)
        if definition.relative:
            logs = logs - loudest
        values = logs if self.dct is None else self._compute_cepstra(logs, self.dct)
        if definition.subtract_mean:
            values = values - arithmetic.mean(values, axis=1)
        return self._append_deltas(values) if definition.deltas else values

    def _normalisation_gains(self, signal: Array) -> tuple[Array, Array]:
        """Return the factor and the exponent of 2 that normalise each clip."""
        if not self.found.normalize:
            return np.ones(len(signal)), np.zeros(len(signal), np.int64)
        values = signal if self.found.filter_sos else signal.astype(np.float32)
        peaks = np.abs((np.abs(values) if self.found.normalize == "peak" else values).max(axis=1))
        peaks = np.where(peaks > MIN_ENERGY, peaks, 1)
        if not self.found.filter_sos or self.found.arithmetic == "float":
            return self.arithmetic.reciprocal(peaks)
        # A filtered peak has 15 bits after the point. Its leading 16 bits are enough.
        dropped_bits = np.maximum(bit_length(peaks) - 16, 0)
        factors, exponents = self.arithmetic.reciprocal(peaks >> dropped_bits)
        return factors, exponents + 15 - dropped_bits

    def _cut_frames(self, signal: Array, start: int, frames: int) -> Array:
        """Pre-emphasise and pad `signal` [clips, samples]; return [clips, frames, window]."""
        definition = self.found
        before = np.pad(signal, ((0, 0), (1, 0)))[:, :-1]
        if definition.filter_sos:
            signal = self.arithmetic.pre_emphasise_filtered(signal, before, self.emphasis)
        else:
            signal = self.arithmetic.pre_emphasise(signal, before, self.emphasis)
        overhang = start + (frames - 1) * definition.hop + definition.window - signal.shape[1]
        padding = ((0, 0), (max(-start, 0), max(overhang, 0)))
        mode: Any = definition.pad if definition.center else "constant"
        windows = to_windows(np.pad(signal, padding, mode), max(start, 0), frames, definition)
        return windows[..., : len(self.window)]

    def _log_bands(self, frames: Array, factors: Array, shifts: Array) -> Array:
        """Return the log energy in each band of audio frames; linear if `log` is "none".

        To normalise it, each frame is multiplied by its entry of `factors`, and by 2^`shifts`.
        """
        definition = self.found
        arithmetic = self.arithmetic
        fft_arithmetic = self.fourier.arithmetic
        if definition.remove_dc:
            frames = frames - arithmetic.mean(frames, axis=1)
            if self.saturates:
                frames = frames.clip(-_MAX_INT32, _MAX_INT32)
        if definition.normalize:
            frames = arithmetic.multiply(frames, factors)
        energy = arithmetic.frame_energies(frames, shifts) if self.frame_energy else None
        if definition.frame_preemphasis:
            before = np.concatenate([frames[:, :1], frames[:, :-1]], axis=1)
            frames = frames - arithmetic.multiply(before, self.frame_emphasis)
        frames, exponents = fft_arithmetic.scale_for_fft(
            fft_arithmetic.multiply(frames, self.window)
        )
        spectrum = arithmetic.energy(
            *self.fourier.transform(frames), exponents + shifts, definition.power
        )
        sums = self._apply_filter_bank(spectrum)
        if definition.log == "none":
            return arithmetic.energies_to_float(sums)
        logs = np.maximum(arithmetic.log2(sums) + self.gain, self.floor)
        if energy is None:
            return np.asarray(logs)
        level = np.maximum(arithmetic.log2(energy) + self.frame_gain, self.frame_floor)
        return np.column_stack([logs, level])

    def _apply_filter_bank(self, energies: Array) -> Array:
        """Return each band's weighted sum of `energies`, adding one bin of all bands at a time."""
        arithmetic = self.arithmetic
        bands = self.bands
        sums = np.tile(self.offset, (len(energies), len(bands.counts), 1))
        weight_starts = np.cumsum(bands.counts) - bands.counts
        for tap in range(bands.counts.max()):
            bands_with_tap = np.flatnonzero(bands.counts > tap)
            bin_energies = energies[:, bands.starts[bands_with_tap] + tap]
            weights = bands.weights[weight_starts[bands_with_tap] + tap]
            sums[:, bands_with_tap] = arithmetic.add(
                sums[:, bands_with_tap], arithmetic.weight_energies(bin_energies, weights)
            )
        return sums

    def _compute_cepstra(self, logs: Array, dct: Array) -> Array:
        """Apply the DCT to log bands. With `energy`, the log energy replaces coefficient 0."""
        sums = np.zeros((*logs.shape[:2], len(dct)), logs.dtype)
        for band in range(self.found.bands):
            sums += self.arithmetic.multiply(logs[..., band, None], dct[:, band])
        if self.found.energy:
            sums[..., 0] = logs[..., -1]
        return sums

    def _append_deltas(self, values: Array) -> Array:
        """Append to each frame of `values` [clips, frames, width] its derivatives over time."""
        frames = values.shape[1]
        planes = [values]
        for matrix in self.deltas(frames):
            size = len(matrix)
            # The filter is centred on its frame, but is moved inwards at the ends of the clip.
            # Row n of the matrix has the taps for the frame at position n within the filter.
            firsts = (np.arange(frames) - size // 2).clip(0, frames - size)
            taps = matrix[np.arange(frames) - firsts]
            sums = np.zeros_like(values)
            for tap in range(size):
                sums += self.arithmetic.multiply(values[:, firsts + tap], taps[:, tap, None])
            planes.append(sums)
        return np.concatenate(planes, axis=-1)


def _needs_q30(definition: Definition) -> bool:
    """Return whether fixed point needs factors of 30 bits for the window and the FFT.

    The noise of 15 bits is 100 dB below the loudest tone. It shows in the logarithms of single bins
    and of narrow bands that have no floor to hide it, and in the bands that a filter stops.
    """
    narrow = definition.kind == "log-mel" and definition.like in ("kaldi", "python_speech_features")
    has_quiet_bands = narrow or definition.kind == "spectrogram" or bool(definition.filter_sos)
    shows_noise = definition.log != "none" and has_quiet_bands
    return shows_noise and definition.arithmetic == "fixed"


def to_windows(signal: Array, start: int, frames: int, definition: Definition) -> Array:
    """Cut `signal` [clips, samples, …] into sliding windows: a view [clips, frames, …, window]."""
    windows = np.lib.stride_tricks.sliding_window_view(signal, definition.window, axis=1)
    return windows[:, start :: definition.hop][:, :frames]


def iter_batches(windows: Array) -> Iterator[Array]:
    """Yield all `windows` [clips, frames, …] in order, as many at a time as a cache holds."""
    clips, frames = windows.shape[:2]
    step = max((1 << 16) // windows[0, 0].size, 1)
    for first in range(0, clips * frames, step):
        yield windows[np.divmod(np.arange(first, min(first + step, clips * frames)), frames)]
