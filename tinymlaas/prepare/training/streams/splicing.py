"""Joins short recordings into continuous signals such as a device sees, and lists their events.

A take, or clip, is a recording with one label. Rest is the simulated signal of an idle sensor:
silence for audio, and otherwise a straight line between the levels of the neighbouring takes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.streams.activity import find_active_part
from tinymlaas.prepare.training.streams.recordings import (
    BACKGROUND,
    cut_recording,
    find_runs,
    is_continuous,
)

LASTING_WINDOWS = 1.5
"""An event that is longer than so many windows is a lasting one, such as walking."""
# The level at each end of a take is the median of this many readings.
_EDGE_READINGS = 9
_TAKES_PER_STREAM = 100
_MAX_BACKGROUND_WINDOWS = 3  # in one piece, so that a joint is no sign of an event


class SplicedEvent(NamedTuple):
    """An event of the class `label`. All positions count readings.

    `start` and `end` are as the user has marked or cut it. The signal is active between
    `active_start` and `active_end`.
    """

    label: int
    start: int
    end: int
    active_start: int
    active_end: int

    @property
    def active_length(self) -> int:
        """The length, in readings, of the part in which the signal is active."""
        return self.active_end - self.active_start

    def shift(self, readings: int) -> SplicedEvent:
        """Return the same event so many `readings` later."""
        return SplicedEvent(self.label, *(position + readings for position in self[1:]))


@dataclass(frozen=True)
class LabelledSignal:
    """A signal with its events.

    Attributes:
        values: The readings as [time, axes], frames of their features, or a model's scores.
        events: In the order of time.
        length: The readings, without those of the `margin`.
        margin: The readings of rest at each end, which fill the window and let the last event out.
        is_recorded: Whether it was recorded in one piece.
        simulated: The readings of rest between its takes.
        groups: The person, machine or recording that each event is from.
        files: The start, the end and the file of each take.
    """

    values: Array
    events: Sequence[SplicedEvent]
    length: int
    margin: int
    is_recorded: bool
    simulated: int
    groups: Sequence[str]
    files: Sequence[tuple[int, int, str]] = ()


def find_events(recording: Recording) -> list[SplicedEvent]:
    """Return the events that a recording's labels mark. A clip with one label has at most one."""
    # A run is the start, the end and the class of a stretch of one class.
    runs = [run for run in find_runs(recording) if run[2] != BACKGROUND]
    if is_continuous(recording):
        return [SplicedEvent(label, start, end, start, end) for start, end, label in runs]
    return [
        SplicedEvent(label, 0, end, *find_active_part(recording.readings)) for _, end, label in runs
    ]


def make_streams(
    data: DataSet, window: int, random: np.random.Generator, *, rests: bool, for_training: bool
) -> Iterator[LabelledSignal]:
    """Yield continuous signals that together hold each recording once.

    A recording whose label changes stays as it is. Clips with one label are joined in random order.
    With `rests`, a sensor at rest is simulated between some clips; for a test, only between two
    events. `window` is the model's, in readings; that much rest is added at both ends of a signal.
    """
    takes = []
    for recording in data.recordings:
        if is_continuous(recording):
            yield _join([recording], [0], window, is_audio=data.is_audio)
        elif _is_event(recording):
            takes.append(recording)
        else:
            # Long background is cut into short pieces, which are shuffled among the events.
            count = -(-len(recording.readings) // (_MAX_BACKGROUND_WINDOWS * window))
            edges = np.linspace(0, len(recording.readings), count + 1).astype(int).tolist()
            takes += [cut_recording(recording, start, end) for start, end in pairwise(edges)]
    takes = [takes[index] for index in random.permutation(len(takes))]
    for first in range(0, len(takes), _TAKES_PER_STREAM):
        batch = takes[first : first + _TAKES_PER_STREAM]
        # The probability of rest between each two neighbours. A gap lasts ¼ to 1¼ windows.
        gap_chances = [
            0.4 if for_training else 0.7 * (_is_event(before) and _is_event(after))
            for before, after in pairwise(batch)
        ]
        has_gap = rests & (random.random(len(gap_chances)) < gap_chances)
        gaps = has_gap * random.integers(window // 4, window * 5 // 4, len(gap_chances))
        yield _join(batch, [0, *gaps.tolist()], window, is_audio=data.is_audio)


def _is_event(take: Recording) -> bool:
    return find_runs(take)[0][2] != BACKGROUND


def _join(
    takes: Sequence[Recording], gaps: Sequence[int], margin: int, *, is_audio: bool
) -> LabelledSignal:
    """Join the recordings `takes` into one signal, with `gaps[i]` readings of rest before each.

    Both ends get `margin` readings of rest. The result lists the events at their new positions.
    """

    def make_rest(before: Array, after: Array, count: int) -> Array:
        if is_audio or not count:
            return np.zeros((count, before.shape[1]), np.float32)
        # A single reading would turn its noise into a lasting offset.
        ends = np.median(before, axis=0), np.median(after, axis=0)
        return np.linspace(ends[0], ends[1], count, dtype=np.float32)

    last = takes[0].readings[:_EDGE_READINGS]
    pieces = [make_rest(last, last, margin)]
    events = []
    groups = []
    files = []
    position = margin
    for take, gap in zip(takes, gaps, strict=True):
        pieces += [make_rest(last, take.readings[:_EDGE_READINGS], gap), take.readings]
        for event in find_events(take):
            events.append(event.shift(position + gap))
            groups.append(take.group or "")
        files.append((position + gap, position + gap + len(take.readings), take.file))
        position += gap + len(take.readings)
        last = take.readings[-_EDGE_READINGS:]
    pieces.append(make_rest(last, last, margin))
    return LabelledSignal(
        values=np.concatenate(pieces),
        events=events,
        length=position - margin,
        margin=margin,
        is_recorded=len(takes) == 1,
        simulated=sum(gaps),
        groups=groups,
        files=files,
    )
