"""Measures the error of real-valued outputs, separately for each part that has its own unit.

Up to 32 values are judged one by one, and larger outputs by channel if the channels' ranges differ
more than eightfold.

The upper end of an error's interval allows for rare samples beyond the range of the evaluated ones,
which a quantised model would clip.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from tinymlaas.contract.models.evaluation import Meaning, Metric, MetricName, OutputMeaning
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.meanings import Array, batches, score_channels

# An output with at most this many values has each of them judged alone.
_FEW_VALUES = 32
_MAX_CHANNELS = 256  # a longer axis is not searched for different units
_OTHER_UNIT_RATIO = 8.0  # the gap between the ranges of channels that suggests different units
# A score is high from this value on; `_score_error` takes it as a share of the highest score.
_ACTIVE = 0.1
# If a detector never fires, its median score lies within this lowest share of the scores' range.
_QUIET_MEDIAN_SHARE = 0.25
# Errors are capped at this multiple of the output's range. NaN counts as that much.
_MAX_ERROR_IN_RANGES = 1e6
_TAIL = 10  # samples from which the length of a tail is estimated
_MIN_SPREAD = 1e-6  # of a value's magnitude: what varies less is float32's rounding


def error_metrics(
    output: OutputMeaning, original: Array, module: Array, dependence: Dependence
) -> Iterator[Metric]:
    """Yield the RMS error of a whole model output, then of its channels, boxes or scores."""
    # Scores that stay near 0 have a tiny range, so their error is measured against 1 instead.
    quiet = output.meaning is Meaning.SCORE and _never_fires(original)
    yield _rms_error(output.output, None, original, module, dependence, unit=1.0 if quiet else None)
    if output.meaning is Meaning.SCORE and original.ndim > 1:
        yield from _score_error(output.output, original, module, dependence)
        if not output.stated and original.ndim == 2 and original.shape[1] <= _FEW_VALUES:
            # They may as well be normalised values, of which a small one must not be lost.
            for channel, (expected, actual) in enumerate(zip(original.T, module.T, strict=True)):
                if (
                    _has_variation(expected)
                    and expected.max() < _ACTIVE
                    and not _never_fires(expected)
                ):
                    yield _rms_error(output.output, str(channel), expected, actual, dependence)
    elif output.meaning is Meaning.BOXES and (score_layout := score_channels(original)):
        axis, is_score = score_layout
        boxes = (np.compress(~is_score, outputs, axis) for outputs in (original, module))
        yield _rms_error(output.output, "boxes", next(boxes), next(boxes), dependence)
        scores = (np.compress(is_score, outputs, axis) for outputs in (original, module))
        yield from _score_error(output.output, next(scores), next(scores), dependence)
    elif output.meaning in (Meaning.VALUES, Meaning.BOXES) and (
        unit_axis := mixed_unit_axis(original)
    ):
        for channel in range(original.shape[unit_axis]):
            expected = original.take(channel, unit_axis)
            actual = module.take(channel, unit_axis)
            if _has_variation(expected):
                yield _rms_error(output.output, str(channel), expected, actual, dependence)


def list_error_metrics(
    output: str, original: Array, module: Array, is_shared: Array, dependence: Dependence
) -> Iterator[Metric]:
    """Yield the errors in the shared rows of two lists of objects; see `detections.align_lists`.

    They cover what mAP does not see, such as key points.
    """
    is_counted = np.broadcast_to(is_shared[..., None], original.shape)
    yield _rms_error(output, None, original, module, dependence, is_counted)
    if score_layout := score_channels(original):
        axis, is_score = score_layout
        for part, channels in (("boxes", ~is_score), ("scores", is_score)):
            expected, actual, mask = (
                np.compress(channels, values, axis) for values in (original, module, is_counted)
            )
            yield _rms_error(
                output, part, expected, actual, dependence, mask, sparse=part == "scores"
            )


def _never_fires(scores: Array) -> bool:
    """Return whether these look like the scores of a detector that never fires on the samples.

    Such scores are low, and most are near the lowest. A small quantity lies all over its range.
    """
    low, high = float(scores.min()), float(scores.max())
    return high < _ACTIVE and float(np.median(scores)) - low <= _QUIET_MEDIAN_SHARE * (high - low)


def _score_error(
    output: str, expected: Array, actual: Array, dependence: Dependence
) -> Iterator[Metric]:
    """Yield the error of the scores that are high in either model.

    Nearly all of a detector's scores are zero, so their mean error stays small when all detections
    are lost.
    """
    floor = _ACTIVE * max(float(np.nanmax(expected, initial=0)), _ACTIVE)
    active = (expected >= floor) | ~(actual < floor)  # negated, so that a module's NaN counts
    if active.any():
        yield _rms_error(output, "scores", expected, actual, dependence, active, sparse=True)


def mixed_unit_axis(values: Array) -> int | None:
    """Return the axis along which the values may have different units, if there is one."""
    if values.ndim == 2 and values.shape[1] <= _FEW_VALUES:
        return 1
    for axis in sorted(range(1, values.ndim), key=lambda dim: values.shape[dim]):
        if values.shape[axis] <= _MAX_CHANNELS:
            other_axes = tuple(dim for dim in range(values.ndim) if dim != axis)
            ranges = np.sort(np.ptp(values, axis=other_axes))
            ranges = ranges[ranges > 0]
            if len(ranges) > 1 and (ranges[1:] > _OTHER_UNIT_RATIO * ranges[:-1]).any():
                return axis
    return None


def _has_variation(values: Array) -> bool:
    finite = values[np.isfinite(values)]
    return bool(finite.size and np.ptp(finite) > _MIN_SPREAD * np.abs(finite).max())


def _range_and_std(values: Array) -> tuple[float, float]:
    """Return the range and the standard deviation of the finite values, or a constant's size."""
    finite_batches = (
        values[rows][np.isfinite(values[rows])].astype(np.float64) for rows in batches(values)
    )
    # The statistics are computed for each batch and then pooled, to save memory.
    parts = [(x.size, x.min(), x.max(), x.mean(), x.var()) for x in finite_batches if x.size]
    sizes, lows, highs, means, variances = np.array(parts or [(1, 0, 0, 0, 0)], np.float64).T
    ends = np.array([lows.min(), highs.max()])
    spread = float(np.ptp(ends) or np.abs(ends).max() or 1.0)
    # The law of total variance: the variance within the batches plus that between their means.
    between = (means - np.average(means, weights=sizes)) ** 2
    deviation = float(np.sqrt(np.average(variances + between, weights=sizes)))
    return spread, deviation if _has_variation(ends) else spread


def _expected_clipping_error(peaks: Array) -> float:
    """Estimate the squared error of clipping an unseen sample that exceeds the observed `peaks`.

    A quantised model clips what lies beyond the range of its calibration. That is rare, and never
    happens on the calibration samples, but can outweigh all rounding. The tail is taken to be
    exponential, so the mean square of an excess is twice the square of the mean excess.
    """
    finite_peaks = peaks[np.isfinite(peaks)]
    if len(finite_peaks) < 2:
        return 0.0
    first = max(len(finite_peaks) - _TAIL - 1, 0)
    tail = np.partition(finite_peaks, first)[first:]
    return 2 * float((tail[1:] - tail[0]).mean()) ** 2


def _rms_error(
    output: str,
    part: str | None,
    original: Array,
    module: Array,
    dependence: Dependence,
    is_counted: Array | None = None,
    *,
    unit: float | None = None,
    sparse: bool = False,
) -> Metric:
    """Return the module's RMS error against the original model, where `is_counted` is true.

    All elements count by default, except where the original is not finite. A `unit` replaces the
    original's range and standard deviation.
    """
    expected = original.reshape(len(original), -1)
    actual = module.reshape(len(original), -1)
    value_range, deviation = _range_and_std(expected) if unit is None else (unit, unit)
    squares = np.empty(len(expected))
    # Each sample's largest value, and its smallest one negated.
    peaks = np.empty((2, len(expected)))
    elements = 0
    largest = 0.0
    for rows in batches(expected):
        block = expected[rows].astype(np.float64)
        mask = np.isfinite(block)
        if is_counted is not None:
            mask &= is_counted[rows].reshape(block.shape)
        with np.errstate(invalid="ignore"):
            errors = np.where(
                mask, np.fmin(np.abs(actual[rows] - block), _MAX_ERROR_IN_RANGES * value_range), 0.0
            )
        squares[rows] = (errors**2).sum(axis=1)
        peaks[:, rows] = [np.where(mask, side, -np.inf).max(axis=1) for side in (block, -block)]
        elements = elements + int(mask.sum())
        largest = max(largest, float(errors.max()))
    elements_per_sample = max(elements / len(expected), 1e-9)
    squares /= elements_per_sample
    # The squared error to expect of a sample beyond the observed range, on either side of it.
    unseen = sum(map(_expected_clipping_error, peaks)) / elements_per_sample if largest else 0.0
    error = intervals.rms_interval(squares, dependence, value_range, unseen)
    return Metric(
        name=MetricName.ERROR,
        output=output,
        part=part,
        samples=len(expected),
        module=error,
        loss=error,
        range=value_range,
        largest=largest / value_range,
        # Sparse scores hardly vary, so their standard deviation is no yardstick.
        noise=intervals.rms_interval(
            squares, dependence, value_range / 2 if sparse else deviation, unseen
        ),
    )
