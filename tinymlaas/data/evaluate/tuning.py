"""Chooses a detector's threshold, smoothing and pause within a limit on false accepts.

A *hop* is one step of the stream, for which the model gives one row of scores. *Smoothing* is a
moving average of the scores. The *pause* is the time after a detection in which none is reported.

The search tries each threshold with smoothing over up to a second, and with pauses of 0.25 to 2 s,
or up to two windows if that is longer. Within the limits it takes the fewest misses, then the
fewest false accepts, then the middle of the widest range of equally good thresholds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.evaluation import MetricLimit, MetricName
from tinymlaas.data.evaluate.events import HitMatcher
from tinymlaas.data.evaluate.hits import SmoothedScores, StreamScores
from tinymlaas.data.evaluate.limits import check_user_limits

_SMOOTHINGS = (1, 2, 3, 4, 6, 8, 12, 16, 24, 32)  # hops
_MAX_SMOOTHING_SECONDS = 1.0  # seconds
# Seconds. A longer pause would avoid false accepts only by making the device deaf.
_PAUSES = (0.25, 0.5, 1.0, 2.0)
_STEPS = 100  # into which the thresholds divide the range of the scores


class DetectorTuning(NamedTuple):
    """An event detector's threshold, smoothing length and pause; the last two count hops."""

    threshold: float
    smooth: int
    pause: int


class _SettingsCost(NamedTuple):
    """The cost of one choice of settings. Fields are in order of importance; less is better."""

    excess: int  # false accepts above the limit
    broken: int  # other limits
    misses: int
    false_accepts: int


def candidate_thresholds(scores: StreamScores) -> list[float]:
    """Return the thresholds to try when tuning an event detector, in ascending order.

    Scores between 0 and 1 get the hundredths, and finer steps near 1, where a wake word's false
    accepts end. Others, such as logits, get round numbers over their range.
    """
    finite = scores.values[np.isfinite(scores.values)]
    ends = (finite.min(), finite.max()) if finite.size else (0, 0)
    low, high = ((float(end) - scores.zero_point) * scores.scale for end in ends)
    if low >= 0 and high <= 1 + 1e-6:
        return [*(step / _STEPS for step in range(1, _STEPS)), 0.995, 0.998, 0.999]
    # Round the step up to 1, 2 or 5 times a power of ten.
    min_step = (high - low or abs(high)) / _STEPS
    unit = 10.0 ** np.floor(np.log10(min_step))
    step = next(unit * factor for factor in (1, 2, 5, 10) if unit * factor >= min_step)
    multiples = range(int(np.ceil(low / step)), int(np.floor(high / step)) + 2)
    return [float(f"{multiple * step:.7g}") for multiple in multiples]


def candidate_smoothing_lengths(hop_seconds: float) -> list[int]:
    """Return the moving-average lengths, in hops, to try when tuning an event detector."""
    return [n for n in _SMOOTHINGS if n <= 4 or n * hop_seconds <= _MAX_SMOOTHING_SECONDS]


def candidate_pauses(hop_seconds: float, window_seconds: float) -> list[int]:
    """Return the pauses after a detection, in hops, to try when tuning an event detector.

    Long windows get longer pauses, since an event can trigger for as long as it is in the window.
    """
    longer = (n * window_seconds for n in (1, 2) if window_seconds > _PAUSES[-1] / 2)
    return sorted({max(round(seconds / hop_seconds), 1) for seconds in (*_PAUSES, *longer)})


def choose_detector_settings(
    timeline: HitMatcher,
    limits: Sequence[MetricLimit],
    ignored: Sequence[int],
    smoothings: Sequence[int],
    pauses: Sequence[int],
    report_progress: Callable[[int], None] = lambda _: None,
) -> DetectorTuning:
    """Return the settings with the fewest misses within `limits`, or else those closest to them.

    Ties go to fewer false accepts, and then to the settings that give the same result over the
    widest range of thresholds. The middle of that range is taken, which leaves a margin for other
    recordings. `report_progress` is called with each smoothing before it is tried.
    """
    thresholds = candidate_thresholds(timeline.scores)
    options = []
    for smooth in smoothings:
        report_progress(smooth)
        smoothed = SmoothedScores(timeline.scores, smooth, ignored)
        for pause in pauses:
            tried = _sweep_thresholds(timeline, smoothed, thresholds, pause, limits)
            for cost, equal in groupby(tried, lambda trial: trial[0]):
                equally_good = [threshold for _, threshold in equal]
                # The order of the fields is the order in which `min` breaks ties.
                options.append(
                    (cost, -len(equally_good), smooth, pause, equally_good[len(equally_good) // 2])
                )
    *_, smooth, pause, threshold = min(options)
    return DetectorTuning(threshold, smooth, pause)


def _sweep_thresholds(
    timeline: HitMatcher,
    smoothed: SmoothedScores,
    thresholds: Sequence[float],
    pause: int,
    limits: Sequence[MetricLimit],
) -> Iterator[tuple[_SettingsCost, float]]:
    """Yield the cost of each threshold from the highest down, until false accepts are too many."""
    per_hour = min(limit.bound for limit in limits if limit.name is MetricName.FALSE_ACCEPTS)
    # The false accepts that the limit allows in these recordings; at most one for each hop.
    allowed = int(min(per_hour * (timeline.background_hours or 0.0), len(smoothed.best)) + 1e-9)
    other_limits = [limit for limit in limits if limit.name is not MetricName.FALSE_ACCEPTS]
    for threshold in reversed(thresholds):
        tally = timeline.match_hits(smoothed, smoothed.find_hits(threshold, pause))
        excess = max(tally.false_accepts - allowed, 0)
        broken = len(other_limits)
        if other_limits and not excess:
            broken = len(check_user_limits(timeline.evaluation(tally), other_limits).broken)
        yield _SettingsCost(excess, broken, tally.misses, tally.false_accepts), threshold
        # The length of `timeline` is its number of labelled events.
        if len(tally.hits) > len(timeline) + allowed:  # a lower threshold never has fewer hits
            return
