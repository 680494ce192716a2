"""Computes 95% confidence intervals for shares, differences of shares, RMS errors, AUCs and rates.

Counts may be fractions: samples whose errors go together count for less than one each.
In the formulas, z is the normal distribution's quantile and t is Student's.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import exp, hypot, sqrt

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.data.evaluate.dependence import Dependence, Z, student_t

Floats = npt.NDArray[np.float64]
_Z_ONE_SIDED = 1.644854  # the normal quantile for a one-sided 95% bound; `Z` is the two-sided one
_BISECTIONS = 40
_EXACT_COUNTS = 100  # up to so many events, the bound of a rate is computed exactly


def clamped_interval(
    value: float, low: float, high: float, least: float = 0.0, greatest: float = 1.0
) -> Interval:
    """Return an interval, clamped to `least`..`greatest` and widened to include `value`."""
    return Interval(
        value=value, low=min(max(low, least), value), high=max(min(high, greatest), value)
    )


def wilson(hits: float, count: float) -> Interval:
    """Return `hits` out of `count` with Wilson's score interval; 0 to 1 if there is no sample.

    With p = hits / n, the ends are (hits + z²/2 ± z √(n p (1 − p) + z²/4)) / (n + z²).
    See Wilson, Journal of the American Statistical Association 22, 1927.
    """
    if count <= 0:
        return Interval(value=0.0, low=0.0, high=1.0)
    value = min(hits / count, 1.0)
    centre = (hits + Z**2 / 2) / (count + Z**2)
    half = Z * sqrt(count * value * (1 - value) + Z**2 / 4) / (count + Z**2)
    return clamped_interval(value, centre - half, centre + half)


def paired_drop_intervals(lost: Floats, won: Floats, count: Floats) -> list[Interval]:
    """Return confidence intervals for the drop in a rate, measured twice on the same samples.

    Of `count` samples, `lost` were hits only before and `won` only afterwards. The interval is the
    score interval of Tango (Statistics in Medicine 17, 1998), which holds for few samples too.
    Its ends are the drops d at which (lost − won − n d) / √variance(d) is ±z, found by bisection.
    """
    n = np.maximum(count, 1e-9)

    def score(delta: Floats) -> Floats:
        # The variance uses q = (root - b) / (4 n), the most likely share of `won` if the true
        # drop is `delta`. It solves 2 n q² + b q − won × delta × (1 − delta) = 0.
        b = (2 * n - lost + won) * delta - lost - won
        root = np.sqrt(np.maximum(b**2 + 8 * n * won * delta * (1 - delta), 0))
        variance = n * ((root - b) / (2 * n) + delta * (1 - delta))
        return np.asarray((lost - won - n * delta) / np.sqrt(np.maximum(variance, 1e-300)))

    def where_score_is(target: float) -> Floats:
        left, right = np.full(len(n), -1.0), np.ones(len(n))
        for _ in range(_BISECTIONS):  # the score falls as the difference grows
            middle = (left + right) / 2
            above = score(middle) > target
            left, right = np.where(above, middle, left), np.where(above, right, middle)
        return left

    rows = np.stack([(lost - won) / n, where_score_is(Z), where_score_is(-Z)], axis=1)
    return [clamped_interval(value, low, high, least=-1.0) for value, low, high in rows.tolist()]


def newcombe_difference(before: Interval, after: Interval) -> Interval:
    """Return `before` minus `after` by Newcombe's method, which ignores that they are paired.

    Each side's margin is √(a² + b²), where a and b are the margins of the two intervals that move
    the difference to that side. See Newcombe, Statistics in Medicine 17, 1998.
    """
    value = before.value - after.value
    below = sqrt((before.value - before.low) ** 2 + (after.high - after.value) ** 2)
    above = sqrt((before.high - before.value) ** 2 + (after.value - after.low) ** 2)
    return clamped_interval(value, value - below, value + above, least=-1.0)


def rms_interval(
    squares: Floats, dependence: Dependence, unit: float, unseen: float = 0.0
) -> Interval:
    """Return the RMS error, in multiples of `unit`, from the samples' squared errors.

    The interval is one for the logarithm of the mean, since squares are skewed. No spread shows
    what is too rare to be among the samples, so the upper end allows for three more samples
    (the rule of three), each with the square `unseen`.

    With f = exp(t × the mean's relative standard error / 2), for n independent samples:
    low = RMS / f, and high = √((RMS × f)² + 3 × unseen / n).
    """
    count = max(dependence.count_independent(squares), 2.0)
    mean = float(squares.mean())
    relative = float(squares.std(ddof=1)) / mean / sqrt(count) if mean and len(squares) > 1 else 0.0
    value = sqrt(mean) / unit
    # The exponent is capped, so that the factor stays finite.
    factor = exp(min(student_t(count) * relative / 2, 10.0))
    high = hypot(value * factor, sqrt(3 * unseen / count) / unit)
    return Interval(value=value, low=value / factor, high=high)


def delong_placements(negatives: Floats, positives: Floats) -> tuple[Floats, Floats]:
    """Return DeLong's placement values, from which the AUC and its variance are computed.

    For each sample, this is the fraction of the other class that it is ranked correctly against.
    The mean of either array is the AUC.
    """

    def share_below(values: Floats, other_class: Floats) -> Floats:
        ordered = np.sort(other_class)
        # Adding both ends of the equal values makes a tie count as a half.
        twice_the_rank = np.searchsorted(ordered, values, "left") + np.searchsorted(
            ordered, values, "right"
        )
        return np.asarray(twice_the_rank / (2 * len(other_class)))

    return 1 - share_below(negatives, positives), share_below(positives, negatives)


def auc(
    negatives: Floats, positives: Floats, counts: Sequence[float], least: float = 0.0
) -> Interval:
    """Return an AUC from its `delong_placements`, or a difference of AUCs from their differences.

    `counts` are the independent samples among each. The variance is that of DeLong et al.
    (Biometrics 44, 1988). It is zero for a perfect detector, so the interval has a minimum width
    that depends on the size of the smaller class. `least` is the lowest possible result.
    """
    value = float(positives.mean())
    sides = zip((negatives, positives), counts, strict=True)
    variance = sum(float(x.var()) / max(count - 1, 1) for x, count in sides)
    half = max(Z * sqrt(variance), 1.5 / (min(counts) + 3))
    return clamped_interval(value, value - half, value + half, least)


def rate(count: int, time: float) -> Interval:
    """Return `count` events per unit of `time`, with the one-sided bound of a Poisson process.

    No event in the time T gives 3/T. The bound is exact for few events. For many it is that of
    Wilson and Hilferty, which is then within 0.01%:
    n (1 − 1 / (9 n) + z / (3 √n))³ / T, with n = count + 1.
    """
    n = count + 1
    high = n * (1 - 1 / (9 * n) + _Z_ONE_SIDED / (3 * sqrt(n))) ** 3
    if count <= _EXACT_COUNTS:
        for _ in range(4):  # Newton's method, from that approximation
            # The Poisson probabilities of 0 to `count` events; at the bound they add up to 5%.
            chances = exp(-high) * np.cumprod([1.0, *(high / k for k in range(1, n))])
            high += float((chances.sum() - 0.05) / chances[-1])
    return Interval(value=count / time, low=0.0, high=high / time)


def median_interval(values: Floats) -> Interval:
    """Return the median, between the two ranked values that enclose it with 95% confidence.

    This is the interval of the sign test, by the normal approximation: of n values,
    (n − 1 − z √n) / 2 lie outside it on each side.
    Of fewer than six values these are the extremes, which give less confidence.
    """
    ordered = np.sort(values)
    count = len(values)
    outside = max(int((count - 1 - Z * sqrt(count)) / 2), 0)
    value = float(np.median(ordered))
    return Interval(value=value, low=float(ordered[outside]), high=float(ordered[-1 - outside]))
