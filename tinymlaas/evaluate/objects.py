"""Finds the objects in a detector's output: boxes after non-maximum suppression, or peaks."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

import numpy as np

from tinymlaas.evaluate.truth import NO_BOX, Array, Truth

COORDINATES = 4
CONFIDENT = 0.25
"""The score from which firmware usually acts on a box."""
NEIGHBOURS = 0.36
"""The IoU that two peaks exceed if they are at most one cell apart; see `_around_cells`."""
_MIN_SCORE = 0.05
# Two boxes of one class that overlap more than this show the same object.
_SAME_OBJECT_IOU = 0.5
# The most boxes of one sample, before and after non-maximum suppression.
_MAX_CANDIDATES = 300
_MAX_OBJECTS = 100
# Coordinates up to this are shares of the frame; larger ones are pixels.
_MAX_SHARE = 2.0
# The weight of a cell's neighbourhood when cells with equal scores are ranked.
_TIE_BREAK = 1e-3


class Objects(NamedTuple):
    """The objects of each sample, best first; a score of 0 marks a place that only fills up.

    `boxes` has the shape (samples, objects, 4), with left, top, right and bottom. `places` are
    their positions among the detector's candidates.
    """

    boxes: Array
    scores: Array
    classes: Array
    places: Array | None = None

    def best(self, least: float, max_count: int = _MAX_OBJECTS) -> Objects:
        """Return up to `max_count` objects of each sample that have a score of `least` or more."""
        scores = np.where(self.scores >= least, self.scores, 0)
        count = min(max(int((scores > 0).sum(axis=1).max()), 1), max_count)
        selection = (
            np.arange(len(scores))[:, None],
            np.argsort(-scores, 1, kind="stable")[:, :count],
        )
        boxes = self.boxes[selection].astype(np.float64)
        places = selection[1] if self.places is None else self.places[selection]
        return Objects(boxes, scores[selection], self.classes[selection], places)


class Coordinates(Enum):
    """The orders in which detectors write a box."""

    CENTRE_AND_SIZE = auto()
    CORNERS = auto()
    CORNERS_Y_FIRST = auto()


def box_iou(single_boxes: Array, other_boxes: Array) -> Array:
    """Return the IoU of one box of each sample with all `other_boxes` of that sample."""
    box = single_boxes[:, None]
    sides = np.minimum(box[..., 2:], other_boxes[..., 2:]) - np.maximum(
        box[..., :2], other_boxes[..., :2]
    )
    both = np.maximum(sides[..., 0], 0) * np.maximum(sides[..., 1], 0)
    return np.asarray(both / np.maximum(_area(box) + _area(other_boxes) - both, 1e-30))


def guess_coordinates(rows: Array) -> Coordinates:
    """Tell corners from centres and sizes; `rows` has the shape (samples, candidates, channels)."""
    used = rows[(rows[..., :COORDINATES] != 0).any(axis=-1)]  # unused rows are filled with zeros
    ordered = (used[:, 2] >= used[:, 0]) & (used[:, 3] >= used[:, 1])
    corners = ordered.size and ordered.mean() > 0.99
    return Coordinates.CORNERS if corners else Coordinates.CENTRE_AND_SIZE


class ScoreLayout(NamedTuple):
    """How the channels after the coordinates give a score and one of `classes` classes.

    With `objectness`, the first of them multiplies the others, as in YOLOv5. If they are
    `numbered`, they are one score and the number of its class.
    """

    classes: int
    objectness: bool = False
    numbered: bool = False

    @staticmethod
    def of(rows: Array, names: Sequence[str]) -> ScoreLayout:
        """Find the layout of `rows`. Channels after the scores, such as key points, are left."""
        rest = rows[..., COORDINATES:]
        # Two channels are a score and a class number if the second holds whole numbers.
        if rest.shape[-1] == 2 and 1 <= rest[..., 1].max() < 1 << 12:
            numbers = rest[..., 1]
            if np.abs(numbers - np.rint(numbers)).max() < 0.01 and numbers.mean() > CONFIDENT:
                return ScoreLayout(max(round(float(numbers.max())) + 1, len(names)), numbered=True)
        bounded = (rest.min(axis=(0, 1)) >= -0.05) & (rest.max(axis=(0, 1)) <= 1.05)
        # The scores are the channels before the first one that leaves the range from 0 to 1.
        count = max(int(np.cumprod(bounded).sum()), 1)
        if names and len(names) in (count, count - 1):
            return ScoreLayout(len(names), len(names) < count)
        # Behind an objectness, cells without an object have a class too, since nothing trains them.
        classed = (rest[..., 1:count].max(axis=-1, initial=0) > CONFIDENT).mean()
        objectness = bool(classed > 0.5 and (rest[..., 0] > CONFIDENT).mean() < classed / 2)
        return ScoreLayout(count - objectness, objectness)


def decode_boxes(
    rows: Array, coordinates: Coordinates, layout: ScoreLayout, left_out: Array | None = None
) -> Objects:
    """Return the objects in `rows` of (samples, candidates, channels), without duplicates.

    `left_out` marks candidates to drop beforehand.
    """
    candidates = _candidates(rows, coordinates, layout)
    if left_out is not None:
        candidates.scores[left_out] = 0
    return _suppress(candidates.best(_MIN_SCORE, _MAX_CANDIDATES), _SAME_OBJECT_IOU)


def find_duplicates(rows: Array, coordinates: Coordinates, layout: ScoreLayout) -> Array:
    """Return which candidates `decode_boxes` drops for a better box of the same object."""
    dropped = _candidates(rows, coordinates, layout).scores >= _MIN_SCORE
    survivors = decode_boxes(rows, coordinates, layout)
    assert survivors.places is not None  # noqa: S101 - for the type checker
    dropped[np.nonzero(survivors.scores)[0], survivors.places[survivors.scores > 0]] = False
    return dropped


def _candidates(rows: Array, coordinates: Coordinates, layout: ScoreLayout) -> Objects:
    """Return every row as an object, before any is dropped; a box without area scores 0."""
    rows = np.nan_to_num(rows, posinf=0.0, neginf=0.0)
    boxes = rows[..., :COORDINATES]
    rest = rows[..., COORDINATES:]
    if coordinates is Coordinates.CENTRE_AND_SIZE:
        boxes = _corners(boxes)
    elif coordinates is Coordinates.CORNERS_Y_FIRST:
        boxes = boxes[..., [1, 0, 3, 2]]
    if layout.numbered:
        scores = rest[..., 0]
        classes = np.rint(rest[..., 1]).astype(np.int64)
    else:
        class_scores = rest[..., int(layout.objectness) :][..., : layout.classes]
        scores = class_scores.max(axis=-1) * (rest[..., 0] if layout.objectness else 1)
        classes = class_scores.argmax(axis=-1)
    return Objects(boxes, np.where(_area(boxes) > 0, scores, 0), classes)


def true_boxes(truth: Truth, rows: Array) -> Objects:
    """Return the true boxes in the unit of a detector's `rows`: pixels, or shares of the frame."""
    in_pixels = truth.frame and np.nanmax(rows[..., :COORDINATES]) > _MAX_SHARE
    boxes = _corners(truth.values[..., 1:].astype(np.float64))
    # `frame` is a tuple, so twice it is (width, height, width, height).
    return _as_objects(truth, boxes * (truth.frame * 2 if in_pixels else 1))


def find_peaks(maps: Array, least: float) -> Objects:
    """Return the local maxima from `least` up in `maps` of (samples, classes, height, width)."""
    maps = np.nan_to_num(maps, posinf=0.0, neginf=0.0)
    # Of equal cells, as where int8 saturates, the one in the middle wins.
    ranked = maps + _TIE_BREAK * sum(_shifted(maps))
    is_peak = maps >= least
    for neighbour in _shifted(ranked):
        is_peak &= ranked >= neighbour
    classes, rows, columns = np.indices(maps.shape[1:]).reshape(3, -1)
    scores = np.where(is_peak, maps, 0).reshape(len(maps), -1)
    boxes = np.broadcast_to(_around_cells(columns, rows), (*scores.shape, COORDINATES))
    peaks = Objects(boxes, scores, np.broadcast_to(classes, scores.shape))
    return _suppress(peaks.best(least, _MAX_CANDIDATES), NEIGHBOURS)


def true_peaks(truth: Truth, height: int, width: int) -> Objects:
    """Return the cells of a grid in which the true boxes have their centres."""
    columns, rows = (
        np.clip(np.floor(truth.values[..., coordinate] * size), 0, size - 1)
        for coordinate, size in ((1, width), (2, height))
    )
    return _as_objects(truth, _around_cells(columns, rows))


def _as_objects(truth: Truth, boxes: Array) -> Objects:
    classes = truth.values[..., 0].astype(np.int64)
    return Objects(boxes, (classes != NO_BOX).astype(np.float64), classes)


def _around_cells(columns: Array, rows: Array) -> Array:
    """Return boxes of 4 by 4 cells, so that peaks are matched as boxes are."""
    return np.stack([columns - 2, rows - 2, columns + 2, rows + 2], axis=-1).astype(np.float32)


def _shifted(maps: Array) -> list[Array]:
    """Return the nine copies of `maps` that are shifted by up to one cell, padded with zeros."""
    padded = np.pad(maps, ((0, 0), (0, 0), (1, 1), (1, 1)))
    (height, width) = maps.shape[2:]
    return [padded[..., y : y + height, x : x + width] for y in range(3) for x in range(3)]


def _corners(boxes: Array) -> Array:
    centres = boxes[..., :2]
    halves = boxes[..., 2:] / 2
    return np.concatenate([centres - halves, centres + halves], axis=-1)


def _area(boxes: Array) -> Array:
    sides = np.maximum(boxes[..., 2:] - boxes[..., :2], 0)
    return np.asarray(sides[..., 0] * sides[..., 1])


def _suppress(candidates: Objects, overlap: float) -> Objects:
    """Drop each object that overlaps a better one of its class, in all samples at once."""
    boxes, scores, classes, _ = candidates
    for rank in range(scores.shape[1] - 1):
        alive = np.flatnonzero(scores[:, rank])
        later = slice(rank + 1, None)
        same = classes[alive, later] == classes[alive, rank, None]
        scores[alive, later] *= ~same | (
            box_iou(boxes[alive, rank], boxes[alive, later]) <= overlap
        )
    return candidates.best(_MIN_SCORE)
