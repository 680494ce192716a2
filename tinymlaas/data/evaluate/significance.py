"""Computes one-sided p-values: how often chance alone would give so large a result."""

from __future__ import annotations

from math import exp, lgamma, log, sqrt

import numpy as np
import numpy.typing as npt

Floats = npt.NDArray[np.float64]
_SHUFFLES = 2000
_TERMS = 100_000  # the most terms of the continued fraction in `_incomplete_beta`
_TINY = 1e-300


def t_test_greater(these: Floats, those: Floats) -> float:
    """Return the p-value of a one-sided t-test; a small one means `these` exceed `those`.

    The variance is pooled, so `these` may be a single value. There must be three values in all.
    For m and n values, t = the difference of the means / √(variance × (1/m + 1/n)), with
    m + n − 2 degrees of freedom.
    """
    freedom = len(these) + len(those) - 2
    variance = (these.var() * len(these) + those.var() * len(those)) / freedom
    error = sqrt(variance * (1 / len(these) + 1 / len(those)))
    return _student_t_p_value(float(these.mean() - those.mean()), error, freedom)


def p_value_above(values: Floats, bound: float) -> float:
    """Return the p-value of Student's test that the mean of two or more values exceeds `bound`."""
    error = sqrt(values.var(ddof=1) / len(values))
    return _student_t_p_value(float(values.mean()) - bound, error, len(values) - 1)


def permutation_test_greater(these: Floats, those: Floats) -> float:
    """Return the p-value of a permutation test that `these` have a greater mean than `those`.

    It assumes no distribution. It uses 2,000 shuffles with a fixed seed, so it is at least 1/2,001.
    """
    pool = np.concatenate([these, those])
    generator = np.random.default_rng(0)
    # Drawing the smaller side is cheaper. Its sum decides the difference of the means.
    side, sign = (these, 1) if len(these) <= len(those) else (those, -1)
    sums = np.array(
        [generator.choice(pool, len(side), replace=False).sum() for _ in range(_SHUFFLES)]
    )
    return (int((sign * (sums - side.sum()) >= -1e-12).sum()) + 1) / (_SHUFFLES + 1)


def poisson_test(count: float, exposure: float, other_count: float, other_exposure: float) -> float:
    """Return the p-value of the exact test that the first of two Poisson rates is the higher.

    Given the total, the first count is binomial with its share of the exposure.
    """
    if count <= 0:
        return 1.0
    return _incomplete_beta(count, other_count + 1, exposure / (exposure + other_exposure))


def _student_t_p_value(difference: float, error: float, freedom: int) -> float:
    """Return P(T > difference / error) for Student's T with `freedom` degrees of freedom."""
    if error <= 1e-12:
        return 0.0 if difference > 1e-9 else 1.0
    tail = _incomplete_beta(freedom / 2, 0.5, freedom / (freedom + (difference / error) ** 2)) / 2
    return tail if difference > 0 else 1 - tail


def _incomplete_beta(a: float, b: float, x: float) -> float:
    """Return I_x(a, b), by the continued fraction of DLMF 8.17.22 in Lentz's form."""
    if not 0 < x < 1:
        return float(x >= 1)
    if x > (a + 1) / (a + b + 2):  # where the fraction converges slowly
        return 1 - _incomplete_beta(b, a, 1 - x)
    fraction = 1.0
    # Lentz's method keeps the ratios of successive numerators and denominators, not these
    # themselves. `_TINY` replaces a ratio of zero, which would be divided by.
    numerator_ratio = 1.0
    denominator_ratio = 0.0
    for step in range(1, _TERMS):
        m = step // 2
        term = -(a + m) * (a + b + m) if step % 2 else m * (b - m)
        term *= x / ((a + step - 1) * (a + step))
        denominator_ratio = 1 / (1 + term * denominator_ratio or _TINY)
        numerator_ratio = 1 + term / numerator_ratio or _TINY
        fraction *= numerator_ratio * denominator_ratio
        if abs(numerator_ratio * denominator_ratio - 1) < 1e-12:
            break
    log_prefactor = lgamma(a + b) - lgamma(a) - lgamma(b) + a * log(x) + b * log(1 - x)
    return exp(log_prefactor) / (a * fraction)
