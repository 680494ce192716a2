"""An FFT of any size, step for step as ``features/fft.c.j2`` computes it.

It is Stockham's form, which goes back and forth between two buffers and so needs no reordering.
An even number of real samples is transformed as half as many complex ones, and split afterwards.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.features.arithmetic import Arithmetic

Pair = tuple[Array, Array]  # real and imaginary parts


@dataclass(frozen=True)
class FftStage:
    """One FFT stage: `groups` of `stride` butterflies of `radix` points each."""

    radix: int
    groups: int
    stride: int


@dataclass(frozen=True, eq=False)
class Fourier:
    """An FFT of `size` samples, which are `real` or complex."""

    size: int
    arithmetic: Arithmetic
    real: bool = True

    @property
    def halved(self) -> bool:
        """Whether a real FFT is computed as a complex one of half the size, which doubles its
        results.
        """
        return self.real and self.size % 2 == 0

    @property
    def points(self) -> int:
        """The number of points of the underlying complex FFT."""
        return self.size // 2 if self.halved else self.size

    @property
    def buffer(self) -> int:
        """The number of values in each of the FFT's two working buffers."""
        # Each point has two parts. Splitting a halved FFT gives one more bin, at Nyquist.
        return 2 * (self.points + self.halved)

    @cached_property
    def stages(self) -> tuple[FftStage, ...]:
        """The FFT's stages in order. The largest radix comes last, where it needs no twiddles."""
        radices = list[int]()
        unfactored = self.points
        # Factorise the number of points. What is left after the loop is 1 or a prime.
        for radix in (4, 2, *range(3, int(unfactored**0.5) + 1, 2)):
            while unfactored % radix == 0:
                radices.append(radix)
                unfactored //= radix
        stages = []
        stride = 1
        for radix in sorted([*radices, unfactored] if unfactored > 1 else radices):
            stages.append(FftStage(radix, self.points // stride // radix, stride))
            stride *= radix
        return tuple(stages)

    @cached_property
    def twiddles(self) -> Array:
        """The FFT's twiddle factors: as many powers of exp(−2πi / `points`) as its stages read."""
        # The highest power that each stage may read, in its butterflies too if its radix is odd.
        highest_powers = [
            (s.radix - 1) * s.stride * (s.groups - 1 + s.radix % 2) for s in self.stages
        ]
        return self._twiddle_table(max(highest_powers, default=0) + 1, self.points)

    @cached_property
    def splitters(self) -> Array:
        """The twiddle factors that turn a half-size complex FFT into a real signal's spectrum."""
        return self._twiddle_table(self.points // 2 + 1, self.size)

    def _twiddle_table(self, count: int, size: int) -> Array:
        angles = 2 * np.pi * np.arange(count) / size
        return self.arithmetic.to_table(np.stack([np.cos(angles), -np.sin(angles)], axis=-1))

    def transform(self, frames: Array) -> Pair:
        """Return the FFT bins up to the Nyquist frequency of real `frames` [count, samples]."""
        padded = np.zeros((self.size, len(frames)), frames.dtype)
        padded[: frames.shape[1]] = frames.T  # with frames as the last axis, NumPy's loops are long
        x = (padded[0::2], padded[1::2]) if self.halved else (padded, np.zeros_like(padded))
        for stage in self.stages:
            x = self._run_stage(stage, x)
        real, imaginary = self._split_real_spectrum(x) if self.halved else x
        return real[: self.size // 2 + 1].T, imaginary[: self.size // 2 + 1].T

    def _twiddle(self, x: Pair, by: Array) -> Pair:
        """Return the complex product of `x` and twiddle factors `by` [..., real and imaginary]."""
        times = self.arithmetic.multiply
        cosine = by[..., 0]
        sine = by[..., 1]
        return times(x[0], cosine) - times(x[1], sine), times(x[0], sine) + times(x[1], cosine)

    def _run_stage(self, stage: FftStage, x: Pair) -> Pair:
        """Apply one stage's butterflies, and then its twiddle factors, to `x` [points, frames].

        In short names here and below, r is a real part and i an imaginary part.
        """
        r, i = (part.reshape(stage.radix, stage.groups, stage.stride, -1) for part in x)
        if stage.radix == 2:
            y = [(r[0] + r[1], i[0] + i[1]), (r[0] - r[1], i[0] - i[1])]
        elif stage.radix == 4:
            # a and b are the sum and the difference of points 0 and 2; c and d those of 1 and 3.
            (ar, br, cr, dr), (ai, bi, ci, di) = (
                (p[0] + p[2], p[0] - p[2], p[1] + p[3], p[1] - p[3]) for p in (r, i)
            )
            y = [(ar + cr, ai + ci), (br + di, bi - dr), (ar - cr, ai - ci), (br - di, bi + dr)]
        else:
            y = self._odd_radix_butterflies(stage.radix, r, i)
        # Output j of group g is turned by the twiddle factor of power j × g × stride. For output 0,
        # and in a stage of one group, that factor is 1.
        group_powers = (np.arange(stage.groups) * stage.stride)[:, None, None]
        for j in range(1, stage.radix if stage.groups > 1 else 0):
            y[j] = self._twiddle(y[j], self.twiddles[group_powers * j])
        real, imaginary = (np.stack(part, axis=1) for part in zip(*y, strict=True))
        return real.reshape(self.points, -1), imaginary.reshape(self.points, -1)

    def _odd_radix_butterflies(self, radix: int, r: Array, i: Array) -> list[Pair]:
        """Return butterflies of an odd radix, from the sums and differences of opposite points."""
        times = self.arithmetic.multiply
        # Points k and -k share a cosine and have opposite sines, and so do outputs j and -j.
        # `a` sums the cosine terms and `b` the sine terms; `first` is output 0, the plain sum.
        outputs = np.arange(1, radix // 2 + 1)[:, None, None, None]
        first = (r[0], i[0])
        ar = r[0]
        ai = i[0]
        br = 0 * r[0]
        bi = 0 * r[0]
        for k in range(1, radix // 2 + 1):
            twiddle = self.twiddles[outputs * k % radix * (self.points // radix)]
            sum_real = r[k] + r[-k]
            sum_imaginary = i[k] + i[-k]
            first = first[0] + sum_real, first[1] + sum_imaginary
            ar = ar + times(sum_real, twiddle[..., 0])
            ai = ai + times(sum_imaginary, twiddle[..., 0])
            br = br + times(i[k] - i[-k], twiddle[..., 1])
            bi = bi + times(r[k] - r[-k], twiddle[..., 1])
        upper = list(zip(ar + br, ai - bi, strict=True))
        return [first, *zip(ar - br, ai + bi, strict=True), *upper[::-1]]

    def _split_real_spectrum(self, x: Pair) -> Pair:
        """Turn the half-size complex FFT `x` into twice the real signal's spectrum."""
        (r, i) = x
        # The even samples were the real parts and the odd ones the imaginary parts. The sum and the
        # difference of mirrored bins separate their spectra, and a radix-2 butterfly joins them.
        low = np.arange(self.points // 2 + 1)
        high = (self.points - low) % self.points
        even_real = r[low] + r[high]
        even_imaginary = i[low] - i[high]
        odd_real, odd_imaginary = self._twiddle(
            (i[low] + i[high], r[high] - r[low]), self.splitters[:, None]
        )
        real, imaginary = np.empty((2, self.points + 1, r.shape[1]), r.dtype)
        real[low] = even_real + odd_real
        imaginary[low] = even_imaginary + odd_imaginary
        real[self.points - low] = even_real - odd_real
        imaginary[self.points - low] = odd_imaginary - even_imaginary
        return real, imaginary
