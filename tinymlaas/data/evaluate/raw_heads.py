"""Decodes a detector's raw heads into candidate boxes, with the very results of the C function.

Both compute in float32, in the same order, with an exponential function of their own. The formulas
are those of Ultralytics's ``Detect`` layers of YOLOv8 and YOLOv5, and of the paper on SSD.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.models.box_layout import (
    EXP_COEFFICIENTS,
    MAX_COORDINATE,
    MAX_EXPONENT,
    BoxLayout,
    HeadColumns,
    HeadPart,
    RawHeads,
)
from tinymlaas.contract.models.detectors import COORDINATES
from tinymlaas.contract.models.head_description import Activation, HeadKind, unpack_anchors
from tinymlaas.data.evaluate.truth import Array

_NO_NUMBER = np.float32(-MAX_COORDINATE)  # stands for any value that is huge or not finite
_MIN_CORRELATION = 0.9  # of a decoded coordinate with its candidate's place
_MIN_LOOKED_AT = 12  # fewer candidates show no correlation


def list_elements(columns: HeadColumns, candidates: int, count: int, first: int = 0) -> Array:
    """Return the indices of `count` `columns` from the `first` on, in a row for each candidate."""
    rows = np.arange(candidates)[:, None] * columns.candidate_step
    return np.asarray(columns.start + rows + np.arange(first, first + count) * columns.channel_step)


def _read(outputs: Sequence[Array], columns: HeadColumns, indices: Array) -> Array:
    """Return the elements at `indices` in each sample of the output that has `columns`."""
    output = outputs[columns.output]
    return _to_numbers(output.reshape(len(output), -1)[:, indices])


def _to_numbers(values: Array) -> Array:
    numbers = values.astype(np.float32)
    return np.where(np.abs(numbers) < MAX_COORDINATE, numbers, _NO_NUMBER)


def _exp(x: Array) -> Array:
    """Return e ** x as 2 ** exponent × a polynomial of the rest, within 3e-6 of the true value."""
    power = np.clip(x, -MAX_EXPONENT, MAX_EXPONENT) * np.float32(np.log2(np.e))
    exponent = (power + np.float32(64.5)).astype(np.int32) - 64
    rest = power - exponent.astype(np.float32)
    result = np.zeros_like(rest)
    for coefficient in EXP_COEFFICIENTS:
        result = result * rest + np.float32(coefficient)
    return np.asarray(np.ldexp(result, exponent))


def _sigmoid(x: Array) -> Array:
    return np.asarray(1 / (1 + _exp(-x)))


def _sum_in_order(terms: Array) -> Array:
    """Return the sums along the last axis. NumPy's own `sum` adds in pairs, and C does not."""
    return np.asarray(np.cumsum(terms, axis=-1)[..., -1])


def _rate(
    outputs: Sequence[Array], layout: BoxLayout, part: HeadPart
) -> tuple[Array, Array, Array]:
    """Return the best score of each candidate, its class, and any objectness."""
    assert layout.heads is not None  # noqa: S101 - for the type checker
    activation = layout.heads.activation
    class_count = layout.scores.count
    values = _read(outputs, part.scores, list_elements(part.scores, part.candidates, class_count))
    classes = values.argmax(axis=-1)
    scores = values.max(axis=-1)
    if activation is Activation.SOFTMAX:
        indices = list_elements(part.scores, part.candidates, class_count + 1, -1)
        scores = 1 / _sum_in_order(_exp(_read(outputs, part.scores, indices) - scores[..., None]))
    elif activation is Activation.SIGMOID:
        scores = _sigmoid(scores)
    if part.objectness is None:
        return scores, classes, np.full_like(scores, np.inf)
    indices = list_elements(part.objectness, part.candidates, 1)[:, 0]
    objectness = _read(outputs, part.objectness, indices)
    objectness = _sigmoid(objectness) if activation is Activation.SIGMOID else objectness
    return np.where(objectness > 0, scores * objectness, 0), classes, objectness


def _list_cells(part: HeadPart, indices: Array) -> Array:
    """Return the column and the row of the cells with these `indices`."""
    return np.stack(np.divmod(indices, part.grid_width)[::-1], axis=-1).astype(np.float32)


def _locate(numbers: Array, heads: RawHeads, part: HeadPart, places: Array) -> Array:
    """Return the corners of boxes from their raw `numbers`; `places` are cells or anchors."""
    if heads.kind is HeadKind.YOLOV8:
        if heads.bins > 1:  # a distance is the mean of its distribution
            logits = numbers.reshape(-1, COORDINATES, heads.bins)
            weights = _exp(logits - logits.max(axis=-1, keepdims=True))
            moments = weights * np.arange(heads.bins, dtype=np.float32)
            numbers = _sum_in_order(moments) / _sum_in_order(weights)
        centres = places + 0.5
        return np.hstack([centres - numbers[:, :2], centres + numbers[:, 2:]]) * part.stride
    if heads.kind is HeadKind.YOLOV5:
        doubled = 2 * (_sigmoid(numbers) if heads.boxes_need_sigmoid else numbers)
        centres = (doubled[:, :2] - 0.5 + places) * part.stride
        sizes = doubled[:, 2:] * doubled[:, 2:] * np.array(part.anchor, np.float32)
    else:
        offsets = numbers * np.array(heads.variances, np.float32)
        centres = offsets[:, :2] * places[:, 2:] + places[:, :2]
        sizes = _exp(offsets[:, 2:]) * places[:, 2:]
    corners = np.hstack([centres - sizes / 2, centres + sizes / 2])
    return corners[:, [1, 0, 3, 2]] if heads.y_first else corners


@np.errstate(all="ignore")  # NaN and infinity have defined results
def read_heads(
    outputs: Sequence[Array], layout: BoxLayout, min_score: float
) -> tuple[Array, Array, Array]:
    """Return the corners, the score and the class of each candidate in each sample of `outputs`.

    A candidate below `min_score` is not decoded. It scores 0, like one that is no box.
    """
    heads = layout.heads
    assert heads is not None  # noqa: S101 - for the type checker
    anchors = np.array(unpack_anchors(heads.packed_anchors), np.float32)
    shape = (len(outputs[layout.main_output]), layout.candidates)
    boxes = np.zeros((*shape, COORDINATES), np.float32)
    scores = np.zeros(shape, np.float32)
    classes = np.zeros(shape, np.int64)
    for first, part in zip(heads.first_rows, heads.parts, strict=True):
        part_scores, part_classes, objectness = _rate(outputs, layout, part)
        is_passing = (part_scores > 0) & (part_scores >= min_score) & (objectness >= min_score)
        samples, indices = np.nonzero(is_passing)
        elements = list_elements(part.boxes, part.candidates, COORDINATES * heads.bins)[indices]
        box_output = outputs[part.boxes.output].reshape(shape[0], -1)
        numbers = _to_numbers(box_output[samples[:, None], elements])
        places = anchors[first + indices] if len(anchors) else _list_cells(part, indices)
        corners = _locate(numbers, heads, part, places)
        is_box = (numbers != _NO_NUMBER).all(axis=-1) & (corners[:, 2:] > corners[:, :2]).all(
            axis=-1
        )
        is_box &= (np.abs(corners) < MAX_COORDINATE).all(axis=-1)
        samples = samples[is_box]
        indices = indices[is_box]
        boxes[samples, first + indices] = corners[is_box]
        scores[samples, first + indices] = part_scores[samples, indices]
        classes[:, first : first + part.candidates] = part_classes + layout.first_class
    return boxes, scores, classes


@np.errstate(all="ignore")
def find_contradiction(outputs: Sequence[Array], layout: BoxLayout, step: float) -> str:
    """Return how the values of `outputs` contradict the `layout` of their heads, or "".

    `step` is the coarsest step of a quantised output.
    """
    heads = layout.heads
    assert heads is not None  # noqa: S101 - for the type checker
    part = heads.parts[0]
    indices = list_elements(part.scores, part.candidates, layout.scores.count)
    scores = _read(outputs, part.scores, indices)
    margin = 0.05 + step / 2
    low, high = np.percentile(scores, (1, 99))
    if heads.activation is Activation.NONE and (low < -margin or high > 1 + margin):
        return "its scores do not lie between 0 and 1, so they need an activation"
    if (
        heads.activation is not Activation.NONE
        and low >= 0
        and high <= 1
        and np.median(scores) < 0.1
    ):
        return 'its scores lie between 0 and 1 already: write activation = "none"'
    if layout.has_background and heads.activation is not Activation.SIGMOID:
        indices = list_elements(part.scores, part.candidates, 1, -1)
        is_last_higher = scores[..., -1] > _read(outputs, part.scores, indices)[..., 0]
        part_scores, _, _ = _rate(outputs, layout, part)
        if np.median(part_scores) > 0.9 and is_last_higher.mean() > 0.9:
            return "its first score is not the background's, since nearly every box has an object"
    if heads.kind is HeadKind.YOLOV5 and not heads.boxes_need_sigmoid:
        numbers = _read(
            outputs, part.boxes, list_elements(part.boxes, part.candidates, COORDINATES)
        )
        if np.percentile(np.abs(numbers - 0.5), 99) > 0.5 + margin:
            return "its boxes are neither logits nor their sigmoids: try without --heads"
    if heads.bins == 1 and _are_decoded(outputs, heads):
        return "its boxes are decoded already: leave out --heads"
    return ""


def _are_decoded(outputs: Sequence[Array], heads: RawHeads) -> bool:
    """Return whether the four numbers of each box follow its place in the picture."""
    part = heads.parts[0]
    if part.candidates < _MIN_LOOKED_AT:
        return False
    indices = list_elements(part.boxes, part.candidates, COORDINATES)
    numbers = np.median(_read(outputs, part.boxes, indices), axis=0)
    if heads.kind is HeadKind.SSD:
        places = np.array(unpack_anchors(heads.packed_anchors))[: part.candidates, :2]
    else:
        places = _list_cells(part, np.arange(part.candidates))
    # A row for each of the four numbers, and a column for each axis of the picture.
    correlations = np.nan_to_num(np.corrcoef(numbers.T, places.T)[:COORDINATES, COORDINATES:])
    # The distances of a box that fills the picture follow their cell too, but in both directions.
    is_opposed = correlations[2:].min() < -_MIN_CORRELATION
    return bool((correlations[:2].max(axis=1) > _MIN_CORRELATION).all() and not is_opposed)
