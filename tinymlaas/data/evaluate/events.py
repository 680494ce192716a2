"""Compares a detector's hits with marked events: misses, false accepts per hour, and delay.

A *hit* is a detection. A *hop* is one step of the stream, for which the model gives one row of
scores. *Background* is the time outside all events.

An event is found by the first hit of its class from its start until a tolerance after its end. Each
hit finds one event at most, the earliest that it can. Every other hit is a false accept.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Meaning,
    Metric,
    MetricName,
    OutputMeaning,
)
from tinymlaas.contract.results.detection import Finding, Mistake, OperatingPoint
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.hits import Hops, SmoothedScores, StreamScores
from tinymlaas.data.evaluate.intervals import Floats

MAX_LISTED_FINDINGS = 10_000
_MIN_BACKGROUND = 1.0  # seconds; less is only what rounding leaves between events
_ROUNDING = 1e-6  # of a hop, so that a time at the very end of a hop is not taken for another


class LabelledEvent(NamedTuple):
    """A labelled stretch of a recording, such as a spoken wake word, that should cause a hit.

    `start` and `end` are seconds from the beginning of the file.
    """

    start: float
    end: float
    class_number: int


@dataclass(frozen=True)
class LabelledClip:
    """A recording with its labelled events.

    Its length `seconds` and the events' times are playback times: samples divided by their rate.
    A log with gaps has time stamps that run ahead of playback. `lags` then has the shape (2, n):
    playback times in its first row, and the seconds by which the stamps are ahead in its second.
    """

    name: str
    seconds: float
    events: Sequence[LabelledEvent] = ()
    lags: Floats | None = None

    def to_log_timestamp(self, seconds: float) -> float:
        """Convert a playback time in `seconds` to the time by the log's own time stamps."""
        if self.lags is None:
            return seconds
        return round(seconds + float(np.interp(seconds, self.lags[0], self.lags[1])), 6)

    @property
    def background_seconds(self) -> float:
        """The seconds of the recording that lie outside all labelled events."""
        covered = reached = 0.0
        for event in sorted(self.events):
            end = min(event.end, self.seconds)
            covered += max(end - max(event.start, reached), 0.0)
            reached = max(reached, end)
        return max(self.seconds - covered, 0.0)


@dataclass(frozen=True)
class HitMatches:
    """The result of matching a detector's hits to the labelled events.

    `hits` has the hop of each hit. `found_by` has for each event the index in `hits` of the hit
    that found it, or -1 if it was missed.
    """

    hits: Hops
    found_by: Hops

    @property
    def misses(self) -> int:
        """The number of labelled events that the detector missed."""
        return int((self.found_by < 0).sum())

    @property
    def false_accepts(self) -> int:
        """The number of detections that match no labelled event."""
        return len(self.hits) - (len(self.found_by) - self.misses)


@dataclass(frozen=True)
class EventResults:
    """What a detector has made of each labelled event, for comparing it with another.

    Attributes:
        classes: The name of each event's class.
        delays: The seconds from each event's start to its hit; NaN if it was missed.
        alarm_classes: The name of each false alarm's class. A further hit for an event is none.
    """

    classes: Sequence[str]
    delays: Floats
    alarm_classes: Sequence[str]

    @property
    def is_found(self) -> npt.NDArray[np.bool_]:
        """Whether each event had a hit."""
        return ~np.isnan(self.delays)

    @property
    def found(self) -> int:
        """The number of events with a hit."""
        return int(self.is_found.sum())

    @property
    def misses(self) -> int:
        """The number of events without a hit."""
        return len(self.classes) - self.found

    @property
    def false_alarms(self) -> int:
        """The number of hits outside all events of their class."""
        return len(self.alarm_classes)

    @property
    def f1(self) -> float:
        """The harmonic mean of the events' recall and the hits' precision."""
        return 2 * self.found / max(self.found + len(self.classes) + self.false_alarms, 1)

    def select(self, name: str) -> EventResults:
        """Return the results for the class `name` alone."""
        rows = [row for row, event_class in enumerate(self.classes) if event_class == name]
        alarms = [alarm_class for alarm_class in self.alarm_classes if alarm_class == name]
        return EventResults([name] * len(rows), self.delays[rows], alarms)


class HitMatcher:
    """Matches detections (hits) to labelled events, over several recordings joined end to end."""

    def __init__(
        self,
        files: Sequence[LabelledClip],
        scores: StreamScores,
        hop_seconds: float,
        tolerance: float,
        output: str = "",
        classes: Sequence[str] = (),
    ) -> None:
        """Index the events. `output` names the model's score output, and `classes` its classes.

        `tolerance` is the time in seconds after an event's end in which a hit still finds it.
        """
        self.files = files
        self.scores = scores
        self.hop_seconds = hop_seconds
        self._output = output
        self._names = classes
        self.background = sum(file.background_seconds for file in files)  # seconds
        # The hop at which each file's own signal begins, after the silence that leads into it.
        self._origins = scores.starts + scores.leads
        # Each row is an event: the index of its file, its start, its end and its class.
        rows = [(n, *event) for n, file in enumerate(files) for event in sorted(file.events)]
        table = np.array(rows, np.float64).reshape(-1, 4)
        self._files = table[:, 0].astype(np.int64)
        self._classes = table[:, 3].astype(np.int64)
        self._starts = table[:, 1]
        self._ends = table[:, 2]
        # A hit has the time at which its hop ends.
        origins = self._origins[self._files]
        # For each event, the first hop after its file.
        beyond = np.append(scores.starts[1:], len(scores.values))[self._files]
        # The first and the last hop at which a hit finds each event, within the event's file.
        self._first = np.minimum(origins + self._seconds_to_hops(self._starts), beyond)
        self._last = np.minimum(origins + self._seconds_to_hops(self._ends + tolerance), beyond) - 1
        # The indices of the events, by their class.
        self._of_class = {
            number: np.flatnonzero(self._classes == number)
            for number in np.unique(self._classes).tolist()
        }

    def __len__(self) -> int:
        return len(self._classes)

    def _seconds_to_hops(self, seconds: Floats) -> Hops:
        return np.floor(seconds / self.hop_seconds + _ROUNDING).astype(np.int64)

    def _to_seconds(self, hops: Hops) -> Floats:
        """Return the time at which each of `hops` ends, counted from the start of its file."""
        return (hops + 1 - self._origins[self.scores.file_of(hops)]) * self.hop_seconds

    @property
    def background_hours(self) -> float | None:
        """The hours of recording without labelled events; None if that is under a second."""
        return self.background / 3600 if self.background >= _MIN_BACKGROUND else None

    def match_hits(self, smoothed: SmoothedScores, hits: Hops) -> HitMatches:
        """Match each labelled event to the first unclaimed detection of its class in its span."""
        found_by = np.full(len(self), -1)
        classes = smoothed.best[hits]
        for number, events in self._of_class.items():
            hits_of_class = np.flatnonzero(classes == number)
            # The hits in each event's span are `hits_of_class[first:beyond]`.
            first = np.searchsorted(hits[hits_of_class], self._first[events])
            beyond = np.searchsorted(hits[hits_of_class], self._last[events], "right")
            # Where events are close, an earlier one may have taken the first hits already.
            contested = first[1:] < np.maximum.accumulate(beyond)[:-1]
            for event in (np.flatnonzero(contested) + 1).tolist():
                claimed_hits = int(first[event - 1] < beyond[event - 1])
                first[event] = max(first[event], first[event - 1] + claimed_hits)
            is_found = first < beyond
            found_by[events[is_found]] = hits_of_class[first[is_found]]
        return HitMatches(hits, found_by)

    def _detection_delays(self, tally: HitMatches) -> tuple[Floats, Floats]:
        """Return the seconds from the start, and from the end, of each found event to its hit."""
        is_found = tally.found_by >= 0
        times = self._to_seconds(tally.hits[tally.found_by[is_found]])
        return times - self._starts[is_found], times - self._ends[is_found]

    def list_results(self, smoothed: SmoothedScores, tally: HitMatches) -> EventResults:
        """Return the delay of each event, and the hits that lie in no event of their class."""
        delays = np.full(len(self), np.nan)
        delays[tally.found_by >= 0] = self._detection_delays(tally)[0]
        hit_classes = smoothed.best[tally.hits]
        is_alarm = np.ones(len(tally.hits), bool)
        for number, events in self._of_class.items():
            # How far the events that have begun before each hit reach; -1 if none has begun. They
            # include the hop in which their tolerance ends, since a clip is padded to that.
            reaches = np.append(-1, np.maximum.accumulate(self._last[events] + 1))
            reach = reaches[np.searchsorted(self._first[events], tally.hits, "right")]
            is_alarm &= (hit_classes != number) | (reach < tally.hits)
        event_names, alarm_names = (
            [self._class_name(number) or str(number) for number in numbers.tolist()]
            for numbers in (self._classes, hit_classes[is_alarm])
        )
        return EventResults(event_names, delays, alarm_names)

    def point_at(self, threshold: float, tally: HitMatches) -> OperatingPoint:
        """Return the detector's misses, false accepts and delay at one `threshold`."""
        rate = (
            None
            if self.background_hours is None
            else intervals.rate(tally.false_accepts, self.background_hours)
        )
        from_start, from_end = self._detection_delays(tally)
        return OperatingPoint(
            threshold=threshold,
            misses=tally.misses,
            false_accepts=tally.false_accepts,
            per_hour=None if rate is None else rate.value,
            per_hour_at_most=None if rate is None else rate.high,
            delay=round(float(np.median(from_start)), 6) if len(from_start) else None,
            delay_after_end=round(float(np.median(from_end)), 6) if len(from_end) else None,
        )

    def evaluation(self, tally: HitMatches) -> Evaluation:
        """Return the detector's miss rate, false accept rate and delay as an `Evaluation`."""
        meaning = OutputMeaning(output=self._output, meaning=Meaning.SCORE, stated=True)
        metrics = tuple(self._metrics(tally))
        return Evaluation(samples=len(self), labelled=True, outputs=(meaning,), metrics=metrics)

    def _metrics(self, tally: HitMatches) -> Iterator[Metric]:
        """Yield the share of misses, overall and by class, then false accepts and the delay."""
        output = self._output
        missed = tally.found_by < 0
        if len(self):
            share = intervals.wilson(tally.misses, len(self))
            yield Metric(name=MetricName.MISSES, output=output, samples=len(self), module=share)
        for number, events in self._of_class.items():
            name = self._class_name(number)
            yield Metric(
                name=MetricName.MISSES,
                output=output,
                part=name or str(number),
                number=number if name else None,
                samples=len(events),
                module=intervals.wilson(int(missed[events].sum()), len(events)),
            )
        if self.background_hours is not None:
            rate = intervals.rate(tally.false_accepts, self.background_hours)
            seconds = round(self.background)
            yield Metric(name=MetricName.FALSE_ACCEPTS, output=output, samples=seconds, module=rate)
        if len(delays := self._detection_delays(tally)[0]):
            median = intervals.median_interval(delays)
            yield Metric(name=MetricName.DELAY, output=output, samples=len(delays), module=median)

    def _class_name(self, number: int) -> str | None:
        has_names = len(self._names) == self.scores.values.shape[1]
        return self._names[number] if has_names else None

    def list_false_accepts(self, smoothed: SmoothedScores, tally: HitMatches) -> Iterator[Finding]:
        """Yield the file, time and score of the first `MAX_LISTED_FINDINGS` false accepts."""
        hops = np.delete(tally.hits, tally.found_by[tally.found_by >= 0])[:MAX_LISTED_FINDINGS]
        columns = (
            hops,
            self.scores.file_of(hops),
            self._to_seconds(hops),
            smoothed.best_means(hops),
        )
        for hop, file, seconds, score in zip(*(column.tolist() for column in columns), strict=True):
            number = int(smoothed.best[hop])
            open_event_classes = self._classes[(self._first <= hop) & (hop <= self._last)]
            kind = Mistake.WRONG_CLASS if len(open_event_classes) else Mistake.SPURIOUS
            yield Finding(
                kind=Mistake.REPEATED if number in open_event_classes else kind,
                file=self.files[file].name,
                seconds=self.files[file].to_log_timestamp(round(seconds, 6)),
                class_number=number,
                name=self._class_name(number),
                score=score if np.isfinite(score) else None,
            )

    def list_missed_events(self, smoothed: SmoothedScores, tally: HitMatches) -> Iterator[Finding]:
        """Yield the file and time of the first `MAX_LISTED_FINDINGS` missed events."""
        for event in np.flatnonzero(tally.found_by < 0)[:MAX_LISTED_FINDINGS].tolist():
            number = int(self._classes[event])
            file = self.files[self._files[event]]
            yield Finding(
                kind=Mistake.MISSED,
                file=file.name,
                seconds=file.to_log_timestamp(float(self._starts[event])),
                class_number=number,
                name=self._class_name(number),
                score=smoothed.peak_score(int(self._first[event]), int(self._last[event]), number),
            )
