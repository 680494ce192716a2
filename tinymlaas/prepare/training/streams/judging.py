"""Plays streams to a model, chooses its detector's settings, and counts events and false alarms.

A stream is a continuous signal with labelled events, and the model scores it once in each hop. The
detector averages the scores over `smooth` hops, and reports a hit at a score of `threshold`. Then
it waits for `pause` hops. Hits are found and matched by the code of `tinymlaas detect`.
A take is one of the user's recordings, from which the streams are spliced.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tinymlaas.contract.front_ends.stream import MAX_SMOOTHED, HeaderDetector
from tinymlaas.contract.module.training_report import EventCounts, StreamReport
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.events import (
    EventResults,
    HitMatcher,
    HitMatches,
    LabelledClip,
    LabelledEvent,
)
from tinymlaas.data.evaluate.hits import SmoothedScores, StreamScores
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.streams.designs import readings_per_hop, steps_per_window
from tinymlaas.prepare.training.streams.recordings import BACKGROUND, BACKGROUND_NAME
from tinymlaas.prepare.training.streams.splicing import LASTING_WINDOWS, LabelledSignal

_MIN_TOLERANCE_SECONDS = 1.0
_MIN_BACKGROUND_SECONDS = 1.0
_THRESHOLDS = np.arange(30, 98, 2) / 100
_USUAL_THRESHOLD = 0.8
_THRESHOLD_PER_MISTAKE = 0.1  # a threshold this far from the usual one must save a mistake
# A preferred smoothing and pause win if they make at most this many mistakes more than the best.
_TIED_MISTAKES = 1
# The weights with which mistakes are averaged over neighbouring thresholds.
_AVERAGING_WEIGHTS = np.array([1, 2, 3, 4, 3, 2, 1]) / 16
# The settings to try, as shares of a window, in order of preference.
_SMOOTHINGS = (0.16, 0.25, 0.08)
_PAUSES = (0.8, 0.6, 0.4, 1.0)  # after a short one, the same event can be reported again


@dataclass(frozen=True)
class Tally:
    """A detector's results on some streams.

    Attributes:
        is_found: For each event, whether it was detected.
        false_alarms: The class of each false alarm.
        false_hops: The hop of each false alarm, counted through all streams.
        repeats: The number of extra hits during long events.
    """

    is_found: Array
    false_alarms: Array
    false_hops: Array
    repeats: int

    @property
    def cost(self) -> int:
        """The number of misses and false alarms."""
        return int((~self.is_found).sum()) + len(self.false_alarms)

    @property
    def f1(self) -> float:
        """The harmonic mean of the events' recall and the hits' precision."""
        found_count = int(self.is_found.sum())
        return 2 * found_count / max(found_count + len(self.is_found) + len(self.false_alarms), 1)


def score_stream(
    run: Callable[[Array], Array], stream: LabelledSignal, design: Design
) -> LabelledSignal:
    """Slide the model's window over `stream`; return a copy whose values are the model's scores.

    `run` is the model. It takes windows as [count, steps, channels].
    """
    hop = design.hop or 1
    # The margin is one window, so the first hop is that of the first recorded readings.
    windows = sliding_window_view(stream.values, steps_per_window(design), axis=0)
    return replace(stream, values=run(windows[hop::hop].transpose(0, 2, 1)))


class DetectorPlayback:
    """Counts what a detector with given settings would report on some streams."""

    def __init__(
        self,
        streams: Sequence[LabelledSignal],
        design: Design,
        rate: float,
        classes: Sequence[str] = (),
    ) -> None:
        """Index the events of `streams`, which come from `score_stream`, and name their classes."""
        self._streams = streams
        self._rate = rate
        self._hop = design.hop or 1
        hop_readings = readings_per_hop(design)
        self._hops_per_window = design.window / hop_readings
        scores = [scored_stream.values for scored_stream in streams]
        lasting = []
        clips = []
        for stream in streams:
            events = [unshifted.shift(-stream.margin) for unshifted in stream.events]
            marks = [LabelledEvent(x.start / rate, x.end / rate, x.label) for x in events]
            clips.append(LabelledClip("", stream.length / rate, marks))
            lasting.append(np.zeros(stream.values.shape, bool))
            for event in events:
                # Mark the hops whose window holds a long event. Extra hits there are repeats.
                if event.active_length > LASTING_WINDOWS * design.window:
                    last = (event.end + design.window) // hop_readings
                    lasting[-1][event.start // hop_readings : last, event.label] = True
        starts = np.cumsum([0, *map(len, scores[:-1])])
        self._scores = StreamScores(np.concatenate(scores), starts)
        self._is_lasting = np.concatenate(lasting)
        tolerance = max(_MIN_TOLERANCE_SECONDS, design.window / rate)
        self._matcher = HitMatcher(
            clips, self._scores, hop_readings / rate, tolerance, classes=classes
        )

    def count(self, detector: HeaderDetector) -> Tally:
        """Return the events found and the false alarms, for a detector with these settings."""
        smoothed = SmoothedScores(self._scores, detector.smooth, [BACKGROUND])
        return self._count(smoothed, detector.threshold, detector.pause)

    def _count(self, smoothed: SmoothedScores, threshold: float, pause: int) -> Tally:
        """Match the hits at these settings to the events; the others are repeats or alarms."""
        # `found_by` has the index of each event's hit, or -1. `best` is each hop's leading class.
        matches = self._matcher.match_hits(smoothed, smoothed.find_hits(threshold, pause))
        is_found = matches.found_by >= 0
        unmatched_hits = np.delete(matches.hits, matches.found_by[is_found])
        is_repeat = self._is_lasting[unmatched_hits, smoothed.best[unmatched_hits]]
        false_hops = unmatched_hits[~is_repeat]
        return Tally(is_found, smoothed.best[false_hops], false_hops, int(is_repeat.sum()))

    def list_results(self, detector: HeaderDetector) -> EventResults:
        """Return what `detector` makes of each event, for comparing it with another."""
        return self._matcher.list_results(*self._match(detector))

    def _match(self, detector: HeaderDetector) -> tuple[SmoothedScores, HitMatches]:
        smoothed = SmoothedScores(self._scores, detector.smooth, [BACKGROUND])
        hits = smoothed.find_hits(detector.threshold, detector.pause)
        return smoothed, self._matcher.match_hits(smoothed, hits)

    def count_with_best_settings(self) -> Tally:
        """Return the tally with the settings that suit these streams best, to compare networks."""
        costs = self._mistakes_by_settings
        return self.count(min(costs, key=lambda x: costs[x] + abs(x.threshold - _USUAL_THRESHOLD)))

    def choose_detector(self, plays: int) -> HeaderDetector:
        """Return a device's threshold, smoothing and pause, for few misses and false alarms.

        Few recordings show few of the false alarms that a device will meet, so one odd take must
        not displace the usual, strict settings. `plays` is how often the streams hold each take.
        """
        costs = {
            detector: cost / plays
            + abs(detector.threshold - _USUAL_THRESHOLD) / _THRESHOLD_PER_MISTAKE
            for detector, cost in self._mistakes_by_settings.items()
        }
        lowest = min(costs.values())
        preferred = next((x.smooth, x.pause) for x in costs if costs[x] <= lowest + _TIED_MISTAKES)
        return min((x for x in costs if (x.smooth, x.pause) == preferred), key=lambda x: costs[x])

    @cached_property
    def _mistakes_by_settings(self) -> dict[HeaderDetector, float]:
        """The misses and false alarms of all settings, in order of preference.

        Counts are averaged over neighbouring thresholds, to avoid one that is good by luck.
        """
        costs = {}
        for smooth in self._to_hops(_SMOOTHINGS):
            smoothed = SmoothedScores(self._scores, min(smooth, MAX_SMOOTHED), [BACKGROUND])
            for pause in self._to_hops(_PAUSES):
                mistake_counts = [self._count(smoothed, level, pause).cost for level in _THRESHOLDS]
                padded = np.pad(mistake_counts, len(_AVERAGING_WEIGHTS) // 2, "edge")
                averaged = np.convolve(padded, _AVERAGING_WEIGHTS, "valid")
                for threshold, cost in zip(_THRESHOLDS, averaged, strict=True):
                    detector = HeaderDetector(
                        threshold=float(threshold),
                        smooth=smoothed.smooth,
                        pause=pause,
                        ignore=(BACKGROUND_NAME,),
                    )
                    costs[detector] = float(cost)
        return costs

    def _to_hops(self, shares: Sequence[float]) -> list[int]:
        return list(dict.fromkeys(max(round(x * self._hops_per_window), 1) for x in shares))

    def report(self, detector: HeaderDetector, classes: Sequence[str]) -> StreamReport:
        """Report the events that `detector` finds and its false alarms, by class and in total."""
        tally = self.count(detector)
        streams = self._streams
        labels = np.array([event.label for stream in streams for event in stream.events])
        counts = tuple(
            EventCounts(
                name=name,
                events=int((labels == label).sum()),
                found=int(tally.is_found[labels == label].sum()),
                false_alarms=int((tally.false_alarms == label).sum()),
            )
            for label, name in enumerate(classes)
            if label != BACKGROUND
        )
        simulated = sum(stream.simulated for stream in streams) / self._rate
        # Simulated rest is too easy to count: it would lower the rate of false alarms.
        background = max(round(self._matcher.background - simulated, 3), 0)
        hours = background / 3600 if background >= _MIN_BACKGROUND_SECONDS else None
        groups = np.array([group for stream in streams for group in stream.groups])
        independent = Dependence(groups).count_independent(tally.is_found)
        point = self._matcher.point_at(detector.threshold, self._match(detector)[1])
        return StreamReport(
            hop=self._hop,
            hop_seconds=self._matcher.hop_seconds,
            detector=detector,
            recorded_seconds=sum(x.length for x in streams if x.is_recorded) / self._rate,
            spliced_seconds=sum(x.length for x in streams if not x.is_recorded) / self._rate,
            simulated_seconds=simulated,
            background_seconds=background,
            classes=counts,
            found=intervals.wilson(float(tally.is_found.mean()) * independent, independent),
            false_alarms_per_hour=intervals.rate(len(tally.false_alarms), hours) if hours else None,
            repeats=tally.repeats,
            delay=point.delay,
            delay_after_end=point.delay_after_end,
        )


def has_learnt(report: StreamReport, window_seconds: float) -> bool:
    """Return whether precision is significantly above 50%, and mean recall above chance.

    Chance is the recall of a detector that has as many hits, but gives them to random events.
    """
    found_count = sum(counts.found for counts in report.classes)
    false_alarms = sum(counts.false_alarms for counts in report.classes)
    if not found_count or intervals.wilson(found_count, found_count + false_alarms).low <= 0.5:
        return False
    recalls = [(x.found / x.events, float(x.events)) for x in report.classes if x.events]
    hits_per_event = (found_count + false_alarms) / sum(size for _, size in recalls)
    chance = min(hits_per_event, 1) / len(recalls)
    if len(recalls) == 1:  # a single class has only the background to be told from
        windows = max((report.background_seconds + report.simulated_seconds) / window_seconds, 1)
        recalls.append((max(1 - false_alarms / windows, 0), windows))
        chance = 0.5
    mean = sum(recall for recall, _ in recalls) / len(recalls)
    count = len(recalls) ** 2 / sum(1 / size for _, size in recalls)  # Kish's effective size
    return intervals.wilson(mean * count, count).low > chance
