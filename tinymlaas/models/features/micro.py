"""TensorFlow Lite Micro's "micro front end", to the bit, as ``features/micro.c.j2`` computes it.

Its arithmetic is that of ``tensorflow/lite/experimental/microfrontend/lib`` with KISS FFT in 16
bits: window, FFT, mel filters, square root, noise reduction, gain control (PCAN) and logarithm.
PCAN is per-channel amplitude normalisation: each band's gain falls as its noise estimate rises.
The bit widths, roundings and overflows are that library's, so none of them is free to change.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import micro_tables
from tinymlaas.models.features.arithmetic import ARITHMETICS, bit_length, isqrt
from tinymlaas.models.features.fourier import Pair
from tinymlaas.models.features.mel import iter_batches, to_windows
from tinymlaas.models.features.tables import SparseFilterBank

_F = np.float32
_UINT32_MASK = (1 << 32) - 1
# ln 2, in units of 1/65,536.
_LN2 = 45426


class MicroPlan:
    """The tables and constants of TensorFlow Lite Micro's audio "micro front end".

    `found` is the definition of the features. `units` has, for each feature, the real value of a 1
    in the result of `unscaled`.
    """

    def __init__(self, definition: Definition) -> None:
        """Precompute the window, FFT, mel filter, gain and logarithm tables."""
        self.found = definition
        self.arithmetic = ARITHMETICS["fixed"]
        # A real FFT is computed as a complex one of half as many points. `splitters` are the
        # twiddle factors that turn its result into the real signal's spectrum.
        self.points = points = definition.fft // 2
        self.window = micro_tables.hann_window(definition)
        self.twiddles = _twiddle_table(-2 * np.pi * np.arange(max(3 * points // 4, 1)) / points)
        self.splitters = _twiddle_table(-np.pi * (np.arange(1, points // 2 + 1) / points + 0.5))
        self.order = _digit_reversal_order(np.arange(points)).astype(np.uint16)
        # All stages have radix 4, but an odd power of two needs one stage of radix 2 first.
        self.first_radix = 2 if points.bit_length() % 2 == 0 else 4
        self.filters = micro_tables.mel_filter_weights(definition)
        self.bands = SparseFilterBank.from_dense(self.filters)
        # The left shift that restores the amplitudes' scale, log2(fft) - 6. The FFT divides by its
        # size, and the filter weights add 12 bits, of which the square root leaves 6.
        self.correction = definition.fft.bit_length() - 7
        # The factors of noise reduction have 14 bits after the point.
        # `smoothing` is the weight of a new frame in the noise estimate of even and of odd bands.
        # `remaining` is the share of the signal that is always kept.
        self.smoothing = [
            int(_F(s) * _F(1 << 14)) for s in (definition.even_smoothing, definition.odd_smoothing)
        ]
        self.remaining = int(_F(definition.min_signal_remaining) * _F(1 << 14))
        self.gains = micro_tables.pcan_gain_table(
            definition, definition.smoothing_bits - self.correction
        )
        # log2(1 + x) - x for x from 0 to 1, with 16 bits after the point: see `_log`.
        steps = np.arange(129) / 128
        self.logs = np.round((np.log2(1 + steps) - steps) * 65536).astype(np.uint16)
        self.units = np.ones(definition.bands)

    def unscaled(self, signal: Array, start: int, frames: int, noise: Array | None = None) -> Array:
        """Compute features [clips, frames, bands] of audio [clips, samples], from sample `start`
        on.

        `noise` [clips, bands] is the running noise estimate, and is updated in place.
        """
        definition = self.found
        parts = [
            self._amplitudes(part)
            for part in iter_batches(to_windows(signal, start, frames, definition))
        ]
        levels = np.concatenate(parts).reshape(len(signal), frames, definition.bands)
        noise = np.zeros((len(signal), definition.bands), np.int64) if noise is None else noise
        # Noise reduction: subtract a running average of each band, but keep a share of the signal.
        # The factors have 14 bits after the point.
        scaled_levels = levels << definition.smoothing_bits & _UINT32_MASK
        estimates = np.empty_like(levels)
        smoothing = np.resize(self.smoothing, definition.bands)
        for frame in range(frames):
            noise[:] = scaled_levels[:, frame] * smoothing + noise * ((1 << 14) - smoothing) >> 14
            estimates[:, frame] = noise
        above_noise = np.maximum(scaled_levels - estimates, 0) >> definition.smoothing_bits
        levels = np.maximum(above_noise, levels * self.remaining >> 14)
        if definition.pcan:
            # `ratio` has 12 bits after the point, so 8192 is 2.
            shift = definition.gain_bits - self.correction - 12
            ratio = levels * (self._pcan_gain(estimates) & _UINT32_MASK) >> shift & _UINT32_MASK
            # PCAN compresses the ratio of signal to noise: a parabola at first, and then a line.
            # They are x² / 4 below 2 and x - 1 from there on, with 6 bits after the point.
            levels = np.where(ratio < 8192, np.minimum(ratio, 8192) ** 2 >> 20, (ratio >> 6) - 64)
        return self._log(
            levels << max(self.correction, 0) >> max(-self.correction, 0) & _UINT32_MASK
        )

    def _amplitudes(self, windows: Array) -> Array:
        """Return the square root of the energy in each band."""
        if self.found.remove_dc:
            # The mean is rounded to a whole sample, with halves upwards.
            sums = windows.sum(axis=1, keepdims=True, dtype=np.int64)
            means = (sums + self.found.window // 2) // self.found.window
            windows = (windows - means).clip(-32768, 32767)
        frames = np.zeros((len(windows), self.found.fft), np.int64)
        # The window has 12 bits after the point. Each frame is then shifted up to fill 16 bits.
        frames[:, : self.found.window] = windows.astype(np.int64) * self.window >> 12
        shift = 15 - bit_length(_to_int16(np.abs(frames)).max(axis=1, keepdims=True, initial=0))
        frames = _to_int16(frames << shift)
        real, imaginary = self._split_real_spectrum(self._fft(frames[:, 0::2], frames[:, 1::2]))
        # Each sum is below 2^53, so that doubles hold it exactly.
        sums = ((real**2 + imaginary**2) @ self.filters.T.astype(np.float64)).astype(np.int64)
        roots = isqrt(sums)
        # Round to the nearest root, but not from 0xFFFF up to 17 bits.
        roots += (sums - roots**2 > roots) & (roots != 0xFFFF)
        return np.asarray(roots >> shift)

    def _fft(self, real: Array, imaginary: Array) -> Pair:
        """Return the complex FFT in 16 bits; each stage divides by its radix to avoid overflow.

        In short names here and below, r is a real part and i an imaginary part.
        """
        r = real[:, self.order]
        i = imaginary[:, self.order]
        length = 1
        radix = self.first_radix
        while length < self.points:
            r, i = (_divide_q15(p, radix).reshape(len(p), -1, radix, length) for p in (r, i))
            twiddle_powers = np.arange(length) * (self.points // radix // length)
            x = [(r[:, :, 0], i[:, :, 0])]
            x += [
                _twiddle(r[:, :, j], i[:, :, j], self.twiddles[twiddle_powers * j])
                for j in range(1, radix)
            ]
            xr, xi = zip(*x, strict=True)
            if radix == 2:
                y = [[p[0] + p[1], p[0] - p[1]] for p in (xr, xi)]
            else:
                # a, b are the sum and the difference of points 0 and 2; c, d those of 1 and 3.
                (ar, br, cr, dr), (ai, bi, ci, di) = (
                    (p[0] + p[2], p[0] - p[2], p[1] + p[3], p[1] - p[3]) for p in (xr, xi)
                )
                y = [[ar + cr, br + di, ar - cr, br - di], [ai + ci, bi - dr, ai - ci, bi + dr]]
            r, i = (_to_int16(np.stack(part, axis=2)).reshape(real.shape) for part in y)
            length = length * radix
            radix = 4
        return r, i

    def _split_real_spectrum(self, x: Pair) -> Pair:
        """Turn a half-size complex FFT into the real signal's spectrum, without DC and Nyquist
        bins.
        """
        # a is a bin and b the conjugate of its mirror bin, both halved. s is their sum, and t their
        # difference times a twiddle factor.
        low = np.arange(1, self.points // 2 + 1)
        high = self.points - low
        ar, ai, br, bi = (
            _divide_q15(_to_int16(p), 2)
            for p in (x[0][:, low], x[1][:, low], x[0][:, high], -x[1][:, high])
        )
        tr, ti = map(_to_int16, _twiddle(_to_int16(ar - br), _to_int16(ai - bi), self.splitters))
        sr = _to_int16(ar + br)
        si = _to_int16(ai + bi)
        real, imaginary = np.zeros((2, *x[0].shape), np.int64)
        real[:, low] = sr + tr >> 1
        imaginary[:, low] = si + ti >> 1
        real[:, high] = sr - tr >> 1
        imaginary[:, high] = ti - si >> 1
        return real, imaginary

    def _pcan_gain(self, noise: Array) -> Array:
        """Return the automatic gain (PCAN) for a noise level, from one parabola per octave."""
        octave = bit_length(noise)
        start_gain, slope, curve = np.moveaxis(self.gains[octave].astype(np.int64), -1, 0)
        # The position within the octave: the 10 bits that follow the leading 1.
        fraction = noise << 11 >> octave & 0x3FF
        # start_gain + slope × x + curve × x², rounded, where x is `fraction` / 1024.
        return _to_int16(
            (((curve * fraction >> 5) + slope * 32) * fraction + (1 << 14) >> 15) + start_gain
        )

    def _log(self, levels: Array) -> Array:
        """Return the natural logarithm of `levels`, times 2 ** `scale_shift`.

        log2 is computed first, with 16 bits after the point. The mantissa's fraction approximates
        it, and `logs` has the correction in 128 segments.
        """
        exponents = np.maximum(bit_length(levels) - 1, 0)
        fraction = levels << 16 >> exponents & 0xFFFF
        low, high = (self.logs[(fraction >> 9) + side].astype(np.int64) for side in (0, 1))
        log2_levels = (exponents << 16) + fraction + low + ((high - low) * (fraction & 511) >> 16)
        ln_levels = log2_levels * _LN2 + (1 << 15) >> 16
        return np.asarray((ln_levels << self.found.scale_shift) + (1 << 15) >> 16)


def _twiddle_table(angles: Array) -> Array:
    """Return the cosine and sine of each angle in Q15, which has 15 bits after the point."""
    return np.floor(0.5 + 32767 * np.stack([np.cos(angles), np.sin(angles)], -1)).astype(np.int16)


def _digit_reversal_order(indices: Array) -> Array:
    """Return `indices` in the order in which a radix-4 FFT reads its input."""
    if len(indices) < 4:
        return indices
    return np.concatenate([_digit_reversal_order(indices[first::4]) for first in range(4)])


def _to_int16(values: Array) -> Array:
    """Wrap `values` around as C's int16_t does, but keep them in int64."""
    return values.astype(np.int16).astype(np.int64)


def _divide_q15(values: Array, by: int) -> Array:
    """Divide `values` by multiplying with the Q15 reciprocal of `by`, and round."""
    return np.asarray(values * (32767 // by) + (1 << 14) >> 15)


def _twiddle(real: Array, imaginary: Array, by: Array) -> Pair:
    """Return the rounded complex product with the Q15 twiddle factors `by`."""
    cosine = by[:, 0]
    sine = by[:, 1]
    return (
        real * cosine - imaginary * sine + (1 << 14) >> 15,
        real * sine + imaginary * cosine + (1 << 14) >> 15,
    )
