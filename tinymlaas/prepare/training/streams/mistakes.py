"""Finds the recordings in which a detector missed an event or raised a false alarm.

A stream is a signal that is spliced from recordings, with a margin of rest at each end. The model
scores it once in each hop. A mistake's `lead` is how far the wrong class's score was ahead.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.prepare.training.request import Design, WrongAnswer
from tinymlaas.prepare.training.streams.designs import readings_per_hop
from tinymlaas.prepare.training.streams.judging import Tally
from tinymlaas.prepare.training.streams.recordings import BACKGROUND
from tinymlaas.prepare.training.streams.splicing import LabelledSignal

_REST = "simulated rest"  # in place of a file's name


def find_mistakes(
    streams: Sequence[LabelledSignal],
    scored: Sequence[LabelledSignal],
    tally: Tally,
    design: Design,
    classes: Sequence[str],
) -> tuple[WrongAnswer, ...]:
    """Return the worst mistake in each file, given the `tally` of the `scored` `streams`.

    A missed event counts as taken for background, unless another class was reported during it.
    """
    hop = readings_per_hop(design)
    worst = dict[str, WrongAnswer]()

    def add(stream: LabelledSignal, middle: int, label: int, answer: int, lead: float) -> None:
        file = next((name for start, end, name in stream.files if start <= middle < end), _REST)
        if file not in worst or lead > worst[file].lead:
            readings = stream.values[middle - design.window // 2 :][: design.window]
            worst[file] = WrongAnswer(lead, file, classes[label], classes[answer], readings)

    # The tally counts events and hops through all streams, so both positions carry over from one
    # stream to the next.
    are_found = iter(tally.is_found)
    first_hop = 0
    for stream, scores in zip(
        streams, (scored_stream.values for scored_stream in scored), strict=True
    ):
        alarms = tally.false_hops - first_hop
        first_hop += len(scores)
        is_own = (alarms >= 0) & (alarms < len(scores))
        confused = set()
        for alarm_hop, answer in zip(alarms[is_own], tally.false_alarms[is_own], strict=True):
            # The middle of the window that raised the alarm, in readings from the start of the
            # margin.
            middle = (alarm_hop + 1) * hop + design.window // 2
            event = next((x for x in stream.events if x.start <= middle < x.end), None)
            label = BACKGROUND if event is None else event.label
            if answer != label:  # a second hit of the right class is no confusion
                confused.add(event)
                add(
                    stream,
                    middle,
                    label,
                    answer,
                    float(scores[alarm_hop, answer] - scores[alarm_hop, label]),
                )
        for true_event in stream.events:
            if not next(are_found) and true_event not in confused:
                event_scores = scores[
                    (true_event.start - stream.margin) // hop : true_event.end // hop,
                    true_event.label,
                ]
                # For the event's best score p, the background is assumed to have 1 - p.
                middle = (true_event.active_start + true_event.active_end) // 2
                add(
                    stream,
                    middle,
                    true_event.label,
                    BACKGROUND,
                    1 - 2 * float(np.max(event_scores, initial=0)),
                )
    return tuple(worst.values())
