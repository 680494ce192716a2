"""Checks a filter that is given as second-order sections.

A *section* is a row of SciPy's ``sos``: b0, b1, b2, 1, a1, a2.
"""

from __future__ import annotations

import cmath
from functools import lru_cache
from math import inf, pi, prod

Sections = tuple[tuple[float, ...], ...]

MAX_SECTIONS = 64
FEEDBACK_BITS = 30
"""A module rounds a1 and a2 to this many bits after the point."""
_MAX_DECAY_SAMPLES = 100_000
_MAX_GAIN = 1000
_FREQUENCIES = 128  # at which the gain is sampled, beside those of the poles


def round_feedback(section: tuple[float, ...]) -> tuple[int, int]:
    """Return a section's a1 and a2 as the integers that a module has."""
    return round(section[4] * 2**FEEDBACK_BITS), round(section[5] * 2**FEEDBACK_BITS)


def count_decay_samples(sections: Sections) -> float:
    """Return the sum of the time constants of a filter's poles; infinity if it is unstable."""
    radii = map(abs, _list_poles(sections))
    return sum(1 / (1 - radius) if radius < 1 else inf for radius in radii)


@lru_cache(maxsize=8)
def find_filter_fault(sections: Sections) -> str | None:
    """Return a message on why no module can run this filter, or None."""
    if any(len(section) != 6 or section[3] != 1 for section in sections):
        return (
            "each row of filter_sos must be [b0, b1, b2, 1, a1, a2], as SciPy gives it with "
            'output="sos". Give a pair (b, a) as filter_b and filter_a'
        )
    decay_samples = count_decay_samples(sections)
    if decay_samples == inf:
        return (
            'the filter is unstable. Design it with output="sos", and copy all digits into '
            "filter_sos"
        )
    if decay_samples > _MAX_DECAY_SAMPLES:
        return (
            f"the filter rings for about {decay_samples:,.0f} samples, and the limit is "
            f"{_MAX_DECAY_SAMPLES:,}. Raise its lowest cut-off, or lower its order"
        )
    angles = [pi * step / _FREQUENCIES for step in range(_FREQUENCIES + 1)]
    angles += map(cmath.phase, _list_poles(sections))
    gain = max(_compute_gain(sections, cmath.rect(1, -angle)) for angle in angles)
    if not 1 / _MAX_GAIN <= gain <= _MAX_GAIN:
        return (
            f"the filter's largest gain is {gain:.3g}, and must be from {1 / _MAX_GAIN} to "
            f"{_MAX_GAIN:,}. Check that all its coefficients were copied"
        )
    return None


def _list_poles(sections: Sections) -> list[complex]:
    poles = []
    for section in sections:
        a1, a2 = (factor / 2**FEEDBACK_BITS for factor in round_feedback(section))
        root = cmath.sqrt(a1 * a1 - 4 * a2)
        poles += [(root - a1) / 2, (-root - a1) / 2]
    return poles


def _compute_gain(sections: Sections, delay: complex) -> float:
    """Return the filter's gain at the frequency at which one sample's delay is this factor."""
    return prod(
        abs(b0 + (b1 + b2 * delay) * delay) / (abs(1 + (a1 + a2 * delay) * delay) or 1e-30)
        for b0, b1, b2, _, a1, a2 in sections
    )
