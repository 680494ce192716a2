"""Filters audio by second-order sections, to the bit as ``features/nn_biquad.h`` does.

Every core filters in integers: float32 is too coarse for a low cut-off. A section has the direct
form I with 64-bit sums, and feeds its rounding errors back, so that its poles do not amplify them.
Its output is scaled by a power of two so that no int16 signal can take it beyond 30 bits.
"""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from functools import lru_cache, reduce
from itertools import zip_longest
from math import ceil, frexp, fsum, ldexp
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_reports import TOLERANCE
from tinymlaas.contract.front_ends.sections import (
    FEEDBACK_BITS,
    Sections,
    count_decay_samples,
    round_feedback,
)
from tinymlaas.models.arrays import Array

INPUT_BITS = 14
"""The first section gets samples with this many bits after the point."""
STATE_WORDS = 6
"""A section keeps its last two inputs, outputs and rounding errors."""
_RAISED_BITS = 8  # a section's sum of inputs is shifted right, and then left by this
_TIME_CONSTANTS = 8  # after these, the rest of an impulse response is within `_HEADROOM`
_HEADROOM = 1.05
_FREQUENCIES = 256
_NEGLIGIBLE = 1e-12  # of the largest coefficient; such as a windowed sinc has at its zeros


class Biquad(NamedTuple):
    """A section in integers.

    The sum of the products with `b0` to `b2` is shifted right by `shift`. `k1` and `k2` are −a1 and
    −a2 as whole numbers, and weigh the rounding errors.
    """

    b0: int
    b1: int
    b2: int
    shift: int
    a1: int
    a2: int
    k1: int
    k2: int


class FilterPlan:
    """A filter's `biquads`. Their result is the filtered signal times 2 ** `exponent`."""

    def __init__(self, sections: Sections) -> None:
        """Order, scale and round the `sections`."""
        self.biquads: tuple[Biquad, ...] = ()
        self.exponent = INPUT_BITS
        # The impulse response of the sections so far, in the unit of their result.
        response = [2.0**INPUT_BITS] + [0.0] * ceil(_TIME_CONSTANTS * count_decay_samples(sections))
        for section in _order_sections(sections):
            a1, a2 = round_feedback(section)
            response = _filter_floats(response, section[:3], a1, a2)
            # No output exceeds the loudest sample, 2^15, times the sum of these magnitudes.
            gain_bits = 15 - frexp(_HEADROOM * fsum(map(abs, response)))[1]
            size_bits = frexp(max(map(abs, section[:3])))[1]
            gain_bits = min(gain_bits, _RAISED_BITS - size_bits)
            response = [ldexp(value, gain_bits) for value in response]
            self.exponent += gain_bits
            # Rounding the sum keeps a high-pass filter's gain at 0 Hz exactly 0.
            b0, total, b2 = (
                round(ldexp(factor, FEEDBACK_BITS - size_bits))
                for factor in (section[0], fsum(section[:3]), section[2])
            )
            shift = min(_RAISED_BITS - size_bits - gain_bits, 62)
            k1, k2 = (round(-factor / 2**FEEDBACK_BITS) for factor in (a1, a2))
            self.biquads += (Biquad(b0, total - b0 - b2, b2, shift, a1, a2, k1, k2),)

    @property
    def rest_state(self) -> tuple[int, ...]:
        """The filter's state after silence."""
        return (0,) * (STATE_WORDS * len(self.biquads))

    def run(self, counts: Array, state: tuple[int, ...]) -> tuple[Array, tuple[int, ...]]:
        """Filter the samples `counts`, which may have fractions; also return the next state."""
        samples = np.round(counts.astype(np.float64) * 2**INPUT_BITS).astype(np.int64)
        return _run_biquads(self.biquads, samples.tobytes(), state)

    def to_int16(self, filtered: Array) -> Array:
        """Round and saturate the result of `run` to a sensor's samples."""
        shift = self.exponent + _RAISED_BITS
        samples = (filtered << _RAISED_BITS) + (1 << shift >> 1) >> shift
        return np.asarray(samples.clip(-32768, 32767), np.int16)


@lru_cache(maxsize=8)
def plan_filter(sections: Sections) -> FilterPlan:
    """Return the plan of a filter."""
    return FilterPlan(sections)


@lru_cache(maxsize=4)  # `features check` tries a thousand settings on one clip
def _run_biquads(
    biquads: tuple[Biquad, ...], samples: bytes, state: tuple[int, ...]
) -> tuple[Array, tuple[int, ...]]:
    signal = np.frombuffer(samples, np.int64).tolist()
    next_state: list[int] = []
    half = 1 << FEEDBACK_BITS - 1
    for number, (b0, b1, b2, shift, a1, a2, k1, k2) in enumerate(biquads):
        x1, x2, y1, y2, e1, e2 = state[STATE_WORDS * number : STATE_WORDS * (number + 1)]
        for index, x in enumerate(signal):
            total = b0 * x + b1 * x1 + b2 * x2 >> shift << _RAISED_BITS
            total += k1 * e1 + k2 * e2 - a1 * y1 - a2 * y2
            signal[index] = y = total + half >> FEEDBACK_BITS
            x2, x1 = x1, x
            y2, y1 = y1, y
            e2, e1 = e1, total - (y << FEEDBACK_BITS)
        next_state += (x1, x2, y1, y2, e1, e2)
    return np.array(signal, np.int64), tuple(next_state)


def _filter_floats(signal: list[float], taps: Sequence[float], a1: int, a2: int) -> list[float]:
    """Run one section in Python's floats, which round alike on every machine."""
    b0, b1, b2 = taps
    first, second = a1 / 2**FEEDBACK_BITS, a2 / 2**FEEDBACK_BITS
    result = []
    pending = later = 0.0
    for x in signal:
        y = b0 * x + pending
        pending = b1 * x - first * y + later
        later = b2 * x - second * y
        result.append(y)
    return result


def _order_sections(sections: Sections) -> list[tuple[float, ...]]:
    """Return the sections in an order that amplifies their rounding errors little.

    An error is in proportion to the largest gain before it, and grows by the largest gain after it.
    So the next section is always the one that keeps the product of the two lowest.
    """
    # These frequencies miss 0 and half the rate, where filters have zeros. Low ones are denser.
    angles = np.pi * ((np.arange(_FREQUENCIES) + 0.5) / _FREQUENCIES) ** 2
    delays = np.exp(-1j * np.outer(np.arange(3), angles))
    rows = np.array(sections)
    levels = np.log(np.maximum(abs(rows[:, :3] @ delays), 1e-300) / abs(rows[:, 3:] @ delays))
    waiting = list(range(len(sections)))
    order: list[int] = []
    while waiting:
        before = levels[order].sum(axis=0) + levels[waiting]
        costs = before.max(axis=1) + (levels.sum(axis=0) - before).max(axis=1)
        # Near ties go to the first section, so that a machine's last bits do not decide.
        order.append(waiting.pop(int((costs < costs.min() + 0.01).argmax())))
    return [sections[number] for number in order]


def to_sections(numerator: Array, denominator: Array) -> Sections:
    """Factor SciPy's ``b`` and ``a`` into sections. Unlike ``tf2sos``, it keeps a delay.

    Raises:
        UsageError: the sections would be another filter, since the poles lie too close together.
    """
    taps = numerator / denominator[0]
    taps[abs(taps) < _NEGLIGIBLE * abs(taps).max()] = 0
    delay = int((taps != 0).argmax())
    feedback = _to_quadratics(denominator, 0)
    if (error := _measure_factoring_error(denominator, feedback)) > TOLERANCE:
        raise UsageError(
            "features: as second-order sections, this filter's response would be off by "
            f"{error:.1%}, since filter_a is too sensitive to rounding. Design it with "
            "output=\"sos\", give that as filter_sos, and run 'tinymlaas features check'"
        )
    pairs = zip_longest(_to_quadratics(taps, delay), feedback, fillvalue=[1.0, 0.0, 0.0])
    rows = np.array([[*zeros, *poles] for zeros, poles in pairs] or [[1.0, 0, 0, 1, 0, 0]])
    rows[0, :3] *= taps[delay]
    return tuple(map(tuple, rows.tolist()))


def _to_quadratics(polynomial: Array, delay: int) -> list[list[float]]:
    """Return real factors [1, c1, c2] of a polynomial in z⁻¹, and those of a `delay`."""
    roots = sorted(np.roots(np.trim_zeros(polynomial)), key=lambda root: abs(np.angle(root)))
    lines = [[1.0, -root.real] for root in roots if not root.imag] + [[0.0, 1.0]] * delay
    pairs = zip_longest(lines[::2], lines[1::2], fillvalue=[1.0, 0.0])
    quadratics = [[1.0, -2 * root.real, abs(root) ** 2] for root in roots if root.imag > 0]
    return quadratics + [np.convolve(*pair).tolist() for pair in pairs]


def _measure_factoring_error(denominator: Array, quadratics: list[list[float]]) -> float:
    """Return by what share the product of the `quadratics` misses a filter's `denominator`.

    That is largest at the frequencies of the poles. It is 0 for an unstable filter, which is
    refused for that.
    """
    poles = np.array([pole for quadratic in quadratics for pole in np.roots(quadratic)])
    if not poles.size or abs(poles).max() >= 1:
        return 0.0
    # The difference is as small as a float's rounding, so it is taken in exact fractions.
    exact = np.array([*map(Fraction, denominator)])
    product = reduce(np.convolve, (np.array([*map(Fraction, row)]) for row in quadratics))
    difference = [float(a - b) for a, b in zip_longest(exact / exact[0], product, fillvalue=0)]
    delays = np.exp(-1j * np.angle(poles))
    sizes = np.prod([np.polyval(quadratic[::-1], delays) for quadratic in quadratics], axis=0)
    return float(abs(np.polyval(difference[::-1], delays) / sizes).max())
