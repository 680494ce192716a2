"""Float and fixed-point arithmetic for feature extraction, bit-exact with the generated C.

Both take a frame to energies and these to logarithms of base 2. Floats are rounded after each
operation. Fixed point scales each frame to fill 32 bits, and gives each energy its own exponent.
"""

# ruff: noqa: D102 - `Arithmetic` describes the methods

from __future__ import annotations

from math import frexp, log
from typing import Any, Protocol

import numpy as np

from tinymlaas.models.arrays import Array

# 1.0 in Q15, the fixed-point format with 15 bits after the point.
_ONE = 1 << 15
# The exponent that stands for an energy of 0.
_NO_EXPONENT = -256
# The bits of √½ as a float32.
_ROOT_OF_HALF = 0x3F3504F3
LOG_SERIES = tuple(np.float32(2 / log(2) / n) for n in (7, 5, 3, 1))
"""log2(m) is z times this polynomial of z², where z = (m − 1) / (m + 1)."""


class Arithmetic(Protocol):
    """The array operations of feature extraction, in either float or fixed point.

    Spectral energies have an extra last axis, which in fixed point holds mantissa and exponent.
    """

    name: str
    log_unit: float

    def to_table(self, values: Array) -> Array:
        """Convert coefficients between −1 and 1 to the format of the C code's constant tables."""

    def multiply(self, values: Array, factors: Array) -> Array:
        """Multiply `values` by coefficients that are in the format of `to_table`."""

    def pre_emphasise(self, now: Array, before: Array, factor: Array) -> Array:
        """Apply the pre-emphasis filter to audio samples: ``now - factor * before``."""

    def pre_emphasise_filtered(self, now: Array, before: Array, factor: Array) -> Array:
        """Do the same for the integers of a filter, which fixed point takes as its own format."""

    def convert_centred_samples(self, differences: Array) -> Array:
        """Convert mean-free samples from units of 1/256 to the number format of the FFT's input."""

    def scale_for_fft(self, frames: Array) -> tuple[Array, Array]:
        """Scale signal frames so that the FFT cannot overflow; also return each one's exponent."""

    def energy(self, real: Array, imaginary: Array, exponents: Array, power: int) -> Array:
        """Return the magnitudes of complex numbers, to the `power` 1 or 2."""

    def constant(self, energy: float) -> Array:
        """Convert a Python float to this arithmetic's format for spectral energies."""

    def weight_energies(self, energies: Array, factors: Array) -> Array:
        """Multiply spectral energies by filter weights that are in the format of `to_table`."""

    def add(self, first: Array, other: Array) -> Array:
        """Add two arrays of spectral energies, element by element."""

    def log2(self, energies: Array) -> Array:
        """Return log2 of spectral energies in units of `log_unit`; the result for 0 is finite."""

    def encode_log2(self, value: float) -> Any:
        """Convert a base-2 logarithm from a Python float to the format that `log2` returns."""

    def mean(self, values: Array, axis: int) -> Array:
        """Return the means along an axis, which is kept."""

    def reciprocal(self, peaks: Array) -> tuple[Array, Array]:
        """Return 1 / `peaks`, for normalising clips, as a coefficient and a binary exponent."""

    def frame_energies(self, frames: Array, exponents: Array) -> Array:
        """Return the energy of each frame of samples that are to be multiplied by 2^`exponents`."""

    def energies_to_float(self, energies: Array) -> Array:
        """Convert spectral energies from this arithmetic's format to float32."""


class FloatArithmetic:
    """Feature extraction arithmetic in float32; `Arithmetic` describes the methods."""

    name = "float"
    log_unit = 1.0

    def to_table(self, values: Array) -> Array:
        return np.round(values, 12).astype(np.float32)  # so that cos(π/2) is 0 on every machine

    def multiply(self, values: Array, factors: Array) -> Array:
        return np.asarray(values * factors)

    def pre_emphasise(self, now: Array, before: Array, factor: Array) -> Array:
        return np.asarray(now.astype(np.float32) - factor * before.astype(np.float32))

    pre_emphasise_filtered = pre_emphasise

    def convert_centred_samples(self, differences: Array) -> Array:
        return differences.astype(np.float32) * np.float32(1 / 256)

    def scale_for_fft(self, frames: Array) -> tuple[Array, Array]:
        return frames, np.zeros(1, np.int64)

    def energy(self, real: Array, imaginary: Array, exponents: Array, power: int) -> Array:
        squares = real * real + imaginary * imaginary
        return np.asarray(squares if power == 2 else np.sqrt(squares))[..., None]

    def constant(self, energy: float) -> Array:
        return np.array([energy], np.float32)

    def weight_energies(self, energies: Array, factors: Array) -> Array:
        return np.asarray(energies * factors[..., None])

    def add(self, first: Array, other: Array) -> Array:
        return np.asarray(first + other)

    def log2(self, energies: Array) -> Array:
        bits = np.ascontiguousarray(energies[..., 0]).view(np.int32)
        # Split each float into 2^exponent × rest, with rest from √½ to √2, where the series
        # converges fast.
        # A float32's exponent lies above its 23 bits of mantissa.
        exponents = (bits - _ROOT_OF_HALF) >> 23
        rest = (bits - exponents * (1 << 23)).view(np.float32)
        z = (rest - 1) / (rest + 1)
        series = np.full_like(z, LOG_SERIES[0])
        for term in LOG_SERIES[1:]:
            series = series * (z * z) + term
        return np.asarray(exponents.astype(np.float32) + z * series)

    def encode_log2(self, value: float) -> Any:
        return np.float32(value)

    def mean(self, values: Array, axis: int) -> Array:
        # Unlike sum, cumsum adds from first to last, as the C does.
        return np.asarray(values.cumsum(axis).take([-1], axis) / np.float32(values.shape[axis]))

    def reciprocal(self, peaks: Array) -> tuple[Array, Array]:
        return np.float32(1) / peaks.astype(np.float32), np.zeros(peaks.shape, np.int64)

    def frame_energies(self, frames: Array, exponents: Array) -> Array:
        return np.asarray((frames * frames).cumsum(axis=-1)[..., -1:])

    def energies_to_float(self, energies: Array) -> Array:
        return energies[..., 0]


class Fixed:
    """Fixed-point feature extraction arithmetic: 32-bit values and Q15 coefficients.

    Samples have 15 bits after the point. An energy is a pair [mantissa, exponent] and stands for
    mantissa × 2^exponent, with a mantissa of at most 31 bits.
    """

    name = "fixed"
    log_unit = 2.0**-14
    # log2 from 1 to 2 in 32 steps, in units of `log_unit`.
    logs = np.round(np.log2(1 + np.arange(33) / 32) / log_unit).astype(np.int16)

    def to_table(self, values: Array) -> Array:
        return np.round(np.asarray(values) * _ONE).astype(np.int32)

    def multiply(self, values: Array, factors: Array) -> Array:
        return np.asarray(values * factors >> 15)

    def pre_emphasise(self, now: Array, before: Array, factor: Array) -> Array:
        return np.asarray(now.astype(np.int64) * _ONE - factor * before.astype(np.int64))

    def pre_emphasise_filtered(self, now: Array, before: Array, factor: Array) -> Array:
        return np.asarray(now - self.multiply(before, factor))

    def convert_centred_samples(self, differences: Array) -> Array:
        # From 8 bits after the point to 15.
        return differences * 128

    def scale_for_fft(self, frames: Array) -> tuple[Array, Array]:
        # No bin is larger than the sum of all magnitudes. `bound` is that sum in units of 2^12,
        # with each term rounded up. The shift leaves it 17 bits, so the sum stays below 2^29.
        bound = (np.abs(frames) >> 12).sum(axis=-1, keepdims=True) + frames.shape[-1]
        shift = bit_length(bound) - 17
        # The exponent also accounts for the samples' 15 bits after the point.
        return _shift_right(frames, shift), shift - 15

    def energy(self, real: Array, imaginary: Array, exponents: Array, power: int) -> Array:
        real, imaginary = np.abs(real), np.abs(imaginary)
        # With 15 bits in the larger part, the sum of the squares fits 31 bits.
        shift = bit_length(real | imaginary) - 15
        squares = _shift_right(real, shift) ** 2 + _shift_right(imaginary, shift) ** 2
        exponents = exponents + shift
        # A root has only 16 bits, so it is shifted up to fill the mantissa.
        parts = (squares, 2 * exponents) if power == 2 else (isqrt(squares) << 15, exponents - 15)
        return np.stack([parts[0], np.where(squares > 0, parts[1], _NO_EXPONENT)], axis=-1)

    def constant(self, energy: float) -> Array:
        # The fraction is from ½ to 1, and becomes a mantissa of 30 bits.
        fraction, exponent = frexp(energy)
        return np.array([int(fraction * 2**30), exponent - 30 if energy else _NO_EXPONENT])

    def weight_energies(self, energies: Array, factors: Array) -> Array:
        return np.stack([self.multiply(energies[..., 0], factors), energies[..., 1]], axis=-1)

    def add(self, first: Array, other: Array) -> Array:
        # Align both mantissas to the larger exponent. A sum beyond 31 bits is halved.
        exponent = np.maximum(first[..., 1], other[..., 1])
        total = sum(
            addend[..., 0] >> np.minimum(exponent - addend[..., 1], 31) for addend in (first, other)
        )
        carry = total >> 31
        return np.stack([total >> carry, exponent + carry], axis=-1)

    def log2(self, energies: Array) -> Array:
        length = bit_length(energies[..., 0])
        # Move the leading 1 to bit 30. The next 5 bits select an entry of `logs`, and the 15 after
        # those interpolate to the next entry.
        mantissa = energies[..., 0] << 31 - length
        table_index = mantissa >> 25 & 31
        fraction = mantissa >> 10 & 0x7FFF
        low, high = (self.logs[table_index + side].astype(np.int64) for side in (0, 1))
        exponents = np.where(length > 0, energies[..., 1] + length - 1, _NO_EXPONENT)
        return np.asarray(exponents * (1 << 14) + low + ((high - low) * fraction >> 15))

    def encode_log2(self, value: float) -> Any:
        return round(value / self.log_unit)

    def mean(self, values: Array, axis: int) -> Array:
        # The division rounds towards zero, as in C.
        sums = values.sum(axis, keepdims=True)
        return np.asarray(np.sign(sums) * (np.abs(sums) // values.shape[axis]))

    def reciprocal(self, peaks: Array) -> tuple[Array, Array]:
        # 1 / peak = (2^e / peak) × 2^-e. With e = floor(log2(peak)), the first factor fits Q15.
        exponents = bit_length(peaks) - 1
        return (_ONE << exponents) // peaks.astype(np.int64), -exponents

    def frame_energies(self, frames: Array, exponents: Array) -> Array:
        # Dropping 6 of the 15 bits after the point leaves 9, which the exponent accounts for.
        sums = ((np.abs(frames) >> 6) ** 2).sum(axis=-1, keepdims=True)
        shift = bit_length(sums >> 31)
        return np.concatenate([sums >> shift, shift + 2 * (exponents - 9)], axis=-1)

    def energies_to_float(self, energies: Array) -> Array:
        mantissas = energies[..., 0].astype(np.float32)
        exponents = energies[..., 1]
        values = np.ldexp(mantissas, np.maximum(exponents, -126).astype(np.int32))
        # -126 is the lowest exponent of a normal float32.
        return np.where(exponents < -126, np.float32(0), values)


class FixedQ30(Fixed):
    """`Fixed` with factors of 30 bits instead of 15, for a more precise window and FFT.

    Each product takes two multiplications, one for each half of the factor.
    """

    name = "fine"

    def to_table(self, values: Array) -> Array:
        return np.round(np.round(values, 12) * _ONE**2).astype(np.int32)

    def multiply(self, values: Array, factors: Array) -> Array:
        high, low = (values * part >> 15 for part in (factors >> 15, factors & 0x7FFF))
        # The low half's product is rounded up, which offsets the rounding down of the high half's.
        return np.asarray(high + (low + 0x7FFF >> 15))

    def scale_for_fft(self, frames: Array) -> tuple[Array, Array]:
        exponents = super().scale_for_fft(frames)[1]
        # The shift is that of `Fixed`, but half a step is added first, to round to the nearest.
        shift = exponents + 15
        return _shift_right(frames + (1 << np.maximum(shift, 0) >> 1), shift), exponents


ARITHMETICS: dict[str, Arithmetic] = {
    "float": FloatArithmetic(),
    "fixed": Fixed(),
    "fine": FixedQ30(),
}


def bit_length(values: Array) -> Array:
    """Return the number of bits of each integer from 0 to 2^53."""
    return np.asarray(np.frexp(values)[1], np.int64)


def isqrt(values: Array) -> Array:
    """Return the square root of each integer, rounded down."""
    roots = np.sqrt(values.astype(np.float64)).astype(np.int64)
    # The root of a float may be off by one in either direction.
    return np.asarray(roots - (roots * roots > values) + ((roots + 1) ** 2 <= values))


def _shift_right(values: Array, right: Array) -> Array:
    """Shift `values` right by `right` bits, or left where that is negative."""
    return np.asarray(values << np.maximum(-right, 0) >> np.maximum(right, 0))
