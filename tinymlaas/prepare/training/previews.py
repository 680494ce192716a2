"""Makes the coarse sketches of signals with which a report shows classes and mistakes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.module.training_report import ClassPreview, DataPreview, Mistake
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.data.samples import UNLABELLED, DataSet, Windows, summarise_recordings
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.detectors import THRESHOLD
from tinymlaas.prepare.training.request import WrongAnswer
from tinymlaas.prepare.training.streams.recordings import find_runs

# The report travels in messages, so these keep it below about 40 kB.
_MAX_CLASSES = 40
_MAX_AXES = 3
_MAX_POINTS = 40
_TAKES = 3  # the recordings of each class that are sketched
_MAX_CELLS = 6  # the values that are shown of a table's row
_MAX_MISTAKES = 6
_MAX_NAME_CHARS = 80
_MAX_SUMMARY_BYTES = 80_000
_MAX_LISTED = 100  # classes, groups or columns
_SKETCHED_SECONDS = 2


def find_wrong_answers(outputs: Array, test: Windows, data: DataSet) -> list[WrongAnswer]:
    """Return the windows in which a model was most wrong, one for each recording."""
    if test.values is not None:
        truth = test.values
        answers = outputs[:, 0]
        leads = np.abs(answers - truth)
    else:
        if outputs.shape[1] == 1:  # an anomaly's score competes with the threshold
            outputs = np.hstack([np.full_like(outputs, THRESHOLD), outputs])
        truth = test.labels
        answers = outputs.argmax(axis=1)
        leads = outputs.max(axis=1) - outputs[np.arange(len(outputs)), truth]

    def describe(value: float) -> str:
        return data.classes[int(value)] if test.values is None else f"{value:.6g}"

    # A lead is how far the answer is ahead of the truth, and 0 if it is right. Sort the wrong
    # windows, worst first, and keep the first of each recording.
    wrong = np.argsort(-leads, kind="stable")[: np.count_nonzero(leads)]
    firsts = np.sort(np.unique(test.recordings[wrong], return_index=True)[1])
    return [
        WrongAnswer(
            lead=float(leads[index]),
            file=data.recordings[test.recordings[index]].file,
            label=describe(truth[index]),
            answer=describe(answers[index]),
            readings=test.x[index],
        )
        for index in wrong[firsts[:_MAX_MISTAKES]]
    ]


def _describe_row(values: Array, headings: Sequence[str]) -> str:
    """Return the first values of a table's row, by which the user can find it."""
    names = [f"{heading[:_MAX_NAME_CHARS]} " for heading in headings] or [""] * len(values)
    cells = zip(names[:_MAX_CELLS], values, strict=False)
    return ", ".join(f"{name}{value:.6g}" for name, value in cells)


def make_preview(data: DataSet, window: int, wrong: Sequence[WrongAnswer]) -> DataPreview:
    """Count each class's recordings; sketch its first, middle and last, and the worst mistakes."""
    takes = defaultdict[int, list[Array]](list)
    for recording in data.recordings:
        for start, end, label in find_runs(recording):
            takes[label].append(recording.readings[start:end])

    def shorten(readings: Array) -> Array:
        # Reduce the middle two windows to a few points. Audio is drawn as its loudness.
        start = max(len(readings) // 2 - window, 0)
        part = readings[start : start + 2 * window, :_MAX_AXES]
        blocks = np.array_split(part, min(len(part), _MAX_POINTS))
        return np.array([x.std(axis=0) ** 0.5 if data.is_audio else x[0] for x in blocks])

    excerpts_by_class = {}
    for label in sorted(takes)[:_MAX_CLASSES]:
        take_indices = np.unique(np.linspace(0, len(takes[label]) - 1, _TAKES).astype(int))
        excerpts_by_class[label] = [shorten(takes[label][index]) for index in take_indices]
    points = np.concatenate(
        [excerpt for shortened in excerpts_by_class.values() for excerpt in shortened]
    )
    low = points.min(axis=0)
    span = np.maximum(np.ptp(points, axis=0), 1e-20)

    # A sketch has a word for each axis, with two hexadecimal digits for each point's height.
    def sketch(signal: Array) -> str:
        heights = np.rint(255 * ((signal - low) / span).clip(0, 1)).astype(np.uint8)
        return " ".join(axis_heights.tobytes().hex() for axis_heights in heights.T)

    classes = (
        ClassPreview(
            name="" if label == UNLABELLED else data.classes[label],
            recordings=len(takes[label]),
            sketches=() if data.is_table else tuple(map(sketch, shortened)),
        )
        for label, shortened in excerpts_by_class.items()
    )
    mistakes = (
        Mistake(
            file=answer.file[-_MAX_NAME_CHARS:],
            label=answer.label,
            answer=answer.answer,
            sketch=None if data.is_table else sketch(shorten(answer.readings)),
            row=_describe_row(answer.readings[0], data.axes) if data.is_table else "",
        )
        for answer in sorted(wrong, key=lambda wrong_answer: -wrong_answer.lead)[:_MAX_MISTAKES]
    )
    return DataPreview(classes=tuple(classes), mistakes=tuple(mistakes))


def summarise_for_page(data: DataSet) -> DataSetSummary | None:
    """Return the summary of `data` with sketches; None if its names are too long for a message.

    Its lists are shortened. A table with more columns has none, as a part of them would mislead.
    """
    summary = summarise_recordings(data)
    half_length = max(round((data.rate or 0) * _SKETCHED_SECONDS / 2), _MAX_POINTS)
    changes = {x: getattr(summary, x)[:_MAX_LISTED] for x in ("classes", "groups", "axes", "parts")}
    changes["columns"] = () if summary.columns[_MAX_LISTED:] else summary.columns
    changes["preview"] = make_preview(data, half_length, ())
    summary = summary.model_copy(update=changes)
    return summary if len(summary.model_dump_json().encode()) <= _MAX_SUMMARY_BYTES else None
