"""Applies the user's corrections to the clocks of several sensors, and asks where they may differ.

Two logs that are equally long, with both ends apart by the same time, may have one clock and have
been started one after the other. They may as well be simultaneous, on two clocks. Only the user
knows. An "entry" is a sensor's name with its correction, as ``gyr@-1.5s`` in ``--file-pattern``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import SAME_START

# Sensors that one program starts lie less far apart, in seconds and in readings.
_MIN_OFFSET_SECONDS = 1
_MIN_OFFSET_READINGS = 10
# A hand starts and stops sensors up to this far apart, so only very equal ends are a sign there.
_MAX_HAND_SECONDS = 15
_SMALL_OFFSET_TOLERANCE = 0.05
_LARGE_OFFSET_TOLERANCE = 0.25
# Time zones differ by whole quarters of an hour, up to 26 hours.
_ZONE_STEP_SECONDS = 900
_MAX_ZONE_SECONDS = 26 * 3600
_ZONE_TOLERANCE_SECONDS = 60
_MIN_ZONE_SECONDS = _ZONE_STEP_SECONDS - _ZONE_TOLERANCE_SECONDS
_MIN_DATE_SECONDS = 1e9
_NO_SHIFT = "+0s"


@dataclass(frozen=True)
class SensorSpan:
    """The `first` and the `last` time of a `sensor` in its `file`, and its `period`, in seconds.

    `correction` is the user's, and `is_local` says that the times are dates without a zone.
    """

    sensor: str
    correction: str
    file: str
    first: float
    last: float
    period: float
    is_local: bool

    @property
    def added_seconds(self) -> float:
        """The seconds that the user adds to its stamps."""
        return 0 if self.correction in ("", SAME_START) else float(self.correction[:-1])

    def write_entry(self, correction: str) -> str:
        """Return its entry with this `correction`."""
        return f"{self.sensor}@{correction}" if correction else self.sensor


class ClockMismatch(UsageError):
    """The clocks of a recording's sensors may differ. Its reader adds the user's own pattern."""

    def __init__(
        self, spans: Sequence[SensorSpan], suspects: Sequence[SensorSpan], *, do_overlap: bool
    ) -> None:
        """Name the first of the `suspects` among the corrected `spans`, and correct them all."""
        self._spans = spans
        self._suspects = suspects
        self._do_overlap = do_overlap
        super().__init__(self.explain(",".join))

    def explain(self, write_option: Callable[[Sequence[str]], str]) -> str:
        """Return the message, with the options that `write_option` makes of the entries."""
        base = self._spans[_find_base(self._spans)]
        suspect = self._suspects[0]
        times, other_times = (f"{x.first:,.2f} to {x.last:,.2f} s" for x in (base, suspect))
        cause = _suggest_correction(suspect, base)[1]
        corrections = {x.sensor: _suggest_correction(x, base)[0] for x in self._suspects}
        option = write_option(self._list_entries(corrections))
        if not self._do_overlap:
            return Code.SENSORS_DO_NOT_OVERLAP(
                file=base.file,
                other=suspect.file,
                times=times,
                other_times=other_times,
                cause=cause,
                option=option,
            )
        confirmation = write_option(self._list_entries(dict.fromkeys(corrections, _NO_SHIFT)))
        return Code.CLOCKS_MAY_DIFFER(
            file=base.file,
            other=suspect.file,
            times=times,
            other_times=other_times,
            cause=cause,
            option=option,
            confirmation=confirmation,
        )

    def _list_entries(self, corrections: Mapping[str, str]) -> list[str]:
        return [x.write_entry(corrections.get(x.sensor, x.correction)) for x in self._spans]


def find_shifts(
    spans: Sequence[SensorSpan], second: float, *, are_starts_dated: bool
) -> list[float]:
    """Return the seconds that the user's corrections add to each of the `spans`.

    `second` is the most that a real second may be in their times. With `are_starts_dated`, each
    file states its beginning by a second clock.

    Raises:
        ClockMismatch: a clock may differ from that of the others.
    """
    base = _find_base(spans)
    start = spans[base].first + spans[base].added_seconds
    shifts = [start - x.first if x.correction == SAME_START else x.added_seconds for x in spans]
    shifted = [
        replace(span, first=span.first + shift, last=span.last + shift)
        for span, shift in zip(spans, shifts, strict=True)
    ]
    min_seconds = _MAX_HAND_SECONDS if are_starts_dated else _MIN_OFFSET_SECONDS * second
    if any(span.first >= other.last for span in shifted for other in shifted):
        raise refuse_disjoint_spans(shifted)
    if suspects := [x for x in shifted if _may_differ(x, shifted[base], min_seconds)]:
        raise ClockMismatch(shifted, suspects, do_overlap=True)
    return shifts


def refuse_disjoint_spans(spans: Sequence[SensorSpan]) -> ClockMismatch:
    """Return the error for corrected `spans` that have no readings at a common time."""
    base = spans[_find_base(spans)]
    other_spans = [span for span in spans if span is not base]
    apart = [span for span in other_spans if span.first >= base.last or span.last <= base.first]
    return ClockMismatch(spans, apart or other_spans, do_overlap=False)


def _find_base(spans: Sequence[SensorSpan]) -> int:
    """Return the index of the span that the others are compared with: the first uncorrected."""
    ranks = [(bool(span.correction), span.correction == SAME_START) for span in spans]
    return ranks.index(min(ranks))


def _may_differ(span: SensorSpan, base: SensorSpan, min_seconds: float) -> bool:
    """Return whether a corrected `span` may be by another clock than `base`."""
    if span.correction and not span.added_seconds:  # the user has settled it
        return False
    start_lag = span.first - base.first
    end_lag = span.last + span.period - base.last - base.period
    if span.correction and abs(end_lag) <= _ZONE_TOLERANCE_SECONDS:  # it was only started apart
        return False
    if (span.is_local or base.is_local) and abs(start_lag) >= _MIN_ZONE_SECONDS:
        return True
    # A correction for one time zone does not hold for recordings in summer time.
    min_seconds = _MIN_ZONE_SECONDS if span.correction else min_seconds
    period = max(span.period, base.period)
    offset = min(abs(start_lag), abs(end_lag))
    share = _SMALL_OFFSET_TOLERANCE if offset < _MAX_HAND_SECONDS else _LARGE_OFFSET_TOLERANCE
    is_far = offset > max(min_seconds, _MIN_OFFSET_READINGS * period)
    return is_far and abs(start_lag - end_lag) <= 2 * period + share * offset


def _suggest_correction(span: SensorSpan, base: SensorSpan) -> tuple[str, str]:
    """Return the likeliest correction for a corrected `span`, and the case in which it is right."""
    are_dates = all(x.is_local or x.first > _MIN_DATE_SECONDS for x in (span, base))
    for lag in (span.first - base.first, span.last - base.last) if are_dates else ():
        zone_seconds = round(lag / _ZONE_STEP_SECONDS) * _ZONE_STEP_SECONDS
        is_near = abs(lag - zone_seconds) <= _ZONE_TOLERANCE_SECONDS
        seconds = span.added_seconds - zone_seconds
        # If this recording needs none of the correction that another needs, no zone suits both.
        if is_near and seconds and 0 < abs(zone_seconds) <= _MAX_ZONE_SECONDS:
            direction = "ahead" if seconds < 0 else "behind"
            cause = f"the time zone of {span.sensor} is {abs(seconds) / 3600:g} h {direction}"
            return f"{seconds:+g}s", cause
    return SAME_START, "they began together"
