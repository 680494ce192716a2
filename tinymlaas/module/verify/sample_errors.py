"""Measures errors sample by sample, so that a sample with huge outputs excuses no other."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import HUGE, has_huge_values
from tinymlaas.models.numerics import FLOAT32_TOLERANCE, WORST, value_range

_TYPICAL = 75  # the typical samples are this percentage of all, those with the smallest outputs
_FLOOR = 0.01  # sets the smallest range that an error is relative to; see `sample_errors`


@dataclass(frozen=True)
class Errors:
    """A module's largest error for each sample and output, and the range it is relative to.

    `of_numbers` is the largest error when the module's NaNs and infinities are ignored.
    """

    absolute: Array
    scale: Array
    of_numbers: Array | None = None

    @property
    def relative(self) -> Array:
        """Each sample's error on each output, as a fraction of that output's range."""
        return np.asarray(np.minimum(self.absolute / self.scale, WORST))

    def exceeding(self, bounds: Sequence[float] | Array, leeway: Array | float = 0.0) -> Array:
        """Return which samples and outputs exceed the relative `bounds` plus the `leeway`.

        A leeway above the range allows NaN and infinity: a variance that cancels may fall below 0.
        """
        errors = self.absolute
        if self.of_numbers is not None:
            errors = np.where(leeway > self.scale, self.of_numbers, errors)
        return np.asarray(errors > np.asarray(bounds) * self.scale + leeway)


def sample_errors(
    expected: Sequence[Array],
    actual: Sequence[Array],
    other_outputs: Sequence[Array],
    *,
    stepped: bool,
) -> Errors:
    """Compare outputs, each of shape (samples, …); `other_outputs` are those of other samples.

    `expected` and `other_outputs` come from the reference, and `actual` from the compiled module.
    `stepped` says that the model rounds to quantisation steps.

    An integer output, and any of a model that rounds to steps, has one range for all samples. A
    float has that of the sample itself, or that of the typical samples if it is wider. Saturated
    floats have no range, so there are floors: a hundredth of the sample's magnitude, and a
    hundredth of the whole range or of 1, whichever is less. Huge floats that agree are not part of
    any range, since they would excuse all other elements.
    """
    pairs = [*map(_hide_huge_values, expected, actual)]
    expected = [reference for reference, _ in pairs]
    actual = [other for _, other in pairs]
    other_outputs = [_hide_huge_values(output, output)[0] for output in other_outputs]
    scales = [
        _sample_scales(
            reference,
            value_range([reference, other_samples]),
            use_overall_range=stepped or reference.dtype.kind != "f",
        )
        for reference, other_samples in zip(expected, other_outputs, strict=True)
    ]
    absolute = of_numbers = max_differences(expected, actual)
    if (absolute >= WORST).any():
        rows = zip(map(_flatten_rows, expected), map(_flatten_rows, actual), strict=True)
        of_numbers = max_differences(expected, [np.where(np.isfinite(b), b, a) for a, b in rows])
    return Errors(absolute, np.stack(scales, axis=1), of_numbers)


def max_differences(expected: Sequence[Array], actual: Sequence[Array]) -> Array:
    """Return the largest difference of each sample and output; `WORST` for NaN against a number."""
    differences = []
    for reference, output in zip(
        map(_flatten_rows, expected), map(_flatten_rows, actual), strict=True
    ):
        with np.errstate(invalid="ignore"):
            apart = np.abs(reference - output)
        if np.isnan(apart).any():
            apart[(reference == output) | (np.isnan(reference) & np.isnan(output))] = 0.0
        differences.append(np.fmin(apart.max(axis=1, initial=0.0), WORST))
    return np.stack(differences, axis=1)


def measure_rms_error(expected: Sequence[Array], actual: Sequence[Array], largest: float) -> float:
    """Return the root-mean-square error of the worst output, as a share of its range.

    Errors beyond the stated `largest` one belong to inconclusive inputs, and are left out.
    """
    worst = 0.0
    for reference, output in zip(
        map(_flatten_rows, expected), map(_flatten_rows, actual), strict=True
    ):
        with np.errstate(invalid="ignore"):
            errors = np.abs(reference - output) / value_range([reference])
        if (conclusive_errors := errors[errors <= largest]).size:
            worst = max(worst, float(np.sqrt(np.mean(conclusive_errors**2))))
    return worst


def find_lost_numbers(expected: Sequence[Array], actual: Sequence[Array]) -> Array:
    """Return which samples and outputs have NaN or infinity where a number is `expected`."""
    pairs = zip(map(_flatten_rows, expected), map(_flatten_rows, actual), strict=True)
    return np.stack([(np.isfinite(a) & ~np.isfinite(b)).any(axis=1) for a, b in pairs], axis=1)


def pick_nearer(
    expected: Sequence[Array], exact: Sequence[Array], actual: Sequence[Array]
) -> tuple[Array, ...]:
    """For each sample and output, pick whichever reference result is closer to the module's.

    The `exact` result never replaces a number by NaN or infinity.
    """
    better = max_differences(exact, actual) < max_differences(expected, actual)
    better &= ~find_lost_numbers(expected, exact)
    nearest = tuple(output.copy() for output in expected)
    for number, nearest_output in enumerate(nearest):
        nearest_output[better[:, number]] = exact[number][better[:, number]]
    return nearest


def _hide_huge_values(expected: Array, actual: Array) -> tuple[Array, Array]:
    """Return both with infinity wherever they have nearly the same huge float."""
    if expected.shape != actual.shape or not has_huge_values(expected):
        return expected, actual
    is_close = np.isclose(actual.astype(np.float64), expected, rtol=FLOAT32_TOLERANCE)
    hidden = is_close & (np.abs(expected) >= HUGE)
    return np.where(hidden, np.inf, expected), np.where(hidden, np.inf, actual)


def _sample_scales(values: Array, overall_range: float, *, use_overall_range: bool) -> Array:
    """Return the range that each sample's error is relative to; see `sample_errors`."""
    if use_overall_range or not values.size:
        return np.full(len(values), overall_range)
    rows = np.nan_to_num(_flatten_rows(values), posinf=0.0, neginf=0.0)
    peaks = np.abs(rows).max(axis=1)
    typical_range = np.ptp(rows[peaks <= np.percentile(peaks, _TYPICAL)])
    min_scale = max(float(typical_range), _FLOOR * min(overall_range, 1.0))
    return np.asarray(np.maximum(np.maximum(np.ptp(rows, axis=1), _FLOOR * peaks), min_scale))


def _flatten_rows(values: Array) -> Array:
    return values.reshape(len(values), values.size // max(len(values), 1)).astype(np.float64)
