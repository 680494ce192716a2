"""Converts evenly spaced samples to another rate, with the SoX resampler.

Its filter keeps frequencies up to 90% of the lower rate's Nyquist frequency within 0.001 dB, and
removes those above that Nyquist frequency.
"""

from __future__ import annotations

from collections.abc import Callable
from fractions import Fraction
from functools import lru_cache
from math import ceil

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.models.arrays import Array

MAX_RATIO = 1000
FILTER_REACH = 200
"""How far a sample affects the result in each direction, in samples of the lower rate."""
_BLOCK_SAMPLES = 1 << 16  # at the higher rate


@lru_cache(maxsize=16)
def _find_step(rate: float, target_rate: float) -> Fraction:
    """Return the input samples per output sample."""
    return (Fraction(rate) / Fraction(target_rate)).limit_denominator(1 << 20)


class Resampler:
    """Computes any part of a signal at the `target_rate` from the samples around that part.

    Time is the first axis, and both signals begin at the same instant. The first and the last
    sample are repeated beyond the ends, so an offset such as gravity does not ring there.
    The result is computed in fixed blocks, so its bits do not depend on which part is asked for.
    """

    def __init__(self, rate: float, target_rate: float, name: str = "the recording") -> None:
        """Prepare to resample; raise `UsageError` if the rates differ by over `MAX_RATIO` times."""
        if not 0 < target_rate / MAX_RATIO <= rate <= target_rate * MAX_RATIO:
            raise UsageError(
                f"{name}: cannot be resampled from {rate:,.10g} Hz to {target_rate:,.10g} Hz: the "
                f"rates may differ by a factor of at most {MAX_RATIO:,}. Give a recording with a "
                "closer rate"
            )
        # Samples of both signals coincide once in a period, so blocks are made of whole periods.
        step = _find_step(float(rate), float(target_rate))
        self._period_in, self._period_out = step.as_integer_ratio()
        self._reach = ceil(FILTER_REACH * max(rate / target_rate, 1))
        self._lead = ceil(self._reach / self._period_in) * self._period_in
        periods = ceil(_BLOCK_SAMPLES / max(self._period_in, self._period_out))
        self._block = max(periods * self._period_in, self._lead)

    def out_length(self, samples: int) -> int:
        """Return the length after resampling of a signal that has `samples` samples."""
        return -(-samples * self._period_out // self._period_in)

    def resample_range(
        self, read: Callable[[int, int], Array], length: int, first: int, count: int
    ) -> Array:
        """Return `count` samples of the result, from number `first` on, as floats.

        `read(start, count)` gives samples of the original, which has `length` in all. It is called
        once.
        """
        if self._period_in == self._period_out or not count:
            return _as_float_array(read(first if count else 0, count))
        block_out = self.out_length(self._block)
        numbers = range(first // block_out, (first + count - 1) // block_out + 1)
        offset = max(numbers.start * self._block - self._lead, 0)
        end = min(numbers.stop * self._block + self._reach, length)
        original = _as_float_array(read(offset, end - offset))
        blocks = []
        for number in numbers:
            start = number * self._block
            lead = min(self._lead, start)
            stop = start + self._block + self._reach
            block = self._convert(original[start - lead - offset : stop - offset])
            blocks.append(block[self.out_length(lead) :][:block_out])
        return np.concatenate(blocks)[first % block_out :][:count]

    def _convert(self, samples: Array) -> Array:
        """Resample `samples` as if the first and the last of them went on."""
        import soxr

        # The library assumes zeros before the signal, so the signal is shifted to begin at zero.
        origin = samples[0]
        padded = np.concatenate([samples, samples[-1:].repeat(self._reach, axis=0)]) - origin
        # At any quality, odd ratios lose up to 0.01 dB at the band's edge, and factors of two none.
        # So the odd step is made at twice both rates, where the signal is far from that edge.
        doubled = soxr.resample(soxr.resample(padded, 1, 2), self._period_in, self._period_out)
        return np.asarray(soxr.resample(doubled, 2, 1) + origin)


def resample(samples: Array, rate: float, target_rate: float, name: str = "the recording") -> Array:
    """Return `samples`, [time] or [time, axes], at the `target_rate`.

    They are float64 if they were, or else float32.

    Raises:
        UsageError: see `Resampler`.
    """
    resampler = Resampler(rate, target_rate, name)
    total = resampler.out_length(len(samples))
    return resampler.resample_range(
        lambda start, count: samples[start : start + count], len(samples), 0, total
    )


def _as_float_array(samples: Array) -> Array:
    return samples if samples.dtype == np.float64 else samples.astype(np.float32, copy=False)
