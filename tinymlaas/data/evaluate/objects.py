"""Finds the objects in a detector's output: boxes after non-maximum suppression, or peaks.

A peak is a local maximum in a grid of scores. IoU is the intersection over union of two boxes.
A candidate is one of the boxes that a detector proposes, and its channels are its numbers. An
objectness is a score for there being any object. A `BoxLayout` says which channels hold what. A row
of `Truth.values` is a class, centre x, centre y, width and height, in fractions of the frame.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.box_layout import (
    MAX_CLASS_NUMBER,
    MAX_COORDINATE,
    PERCENT,
    BoxLayout,
    OutputChannels,
)
from tinymlaas.contract.models.box_words import BoxOrder
from tinymlaas.contract.models.detectors import COORDINATES
from tinymlaas.data.evaluate.raw_heads import read_heads
from tinymlaas.data.evaluate.truth import NO_BOX, Array, Truth

CONFIDENT = 0.25
"""The score from which firmware usually acts on a box."""
NEIGHBOURS = 0.36
"""The IoU that two peaks exceed if they are at most one cell apart; see `_around_cells`."""
_MIN_SCORE = 0.05  # metrics ignore boxes with a lower score
# Two boxes of one class that overlap more than this show the same object.
_SAME_OBJECT_IOU = 0.5
# The most boxes of one sample, before and after non-maximum suppression.
_MAX_CANDIDATES = 300
_MAX_OBJECTS = 100
MAX_SHARE = 2.0
"""Coordinates up to this are shares of the frame; larger ones are pixels."""


class Objects(NamedTuple):
    """The objects of each sample, best first; an entry with a score of 0 is only padding.

    `boxes` has the shape (samples, objects, 4), with left, top, right and bottom.
    `candidate_indices` are their positions among the detector's candidates.
    """

    boxes: Array
    scores: Array
    classes: Array
    candidate_indices: Array | None = None

    def best(self, least: float, max_count: int = _MAX_OBJECTS) -> Objects:
        """Return up to `max_count` objects of each sample that have a score of `least` or more."""
        scores = np.where(self.scores >= least, self.scores, 0)
        count = min(max(int((scores > 0).sum(axis=1).max()), 1), max_count)
        selection = (
            np.arange(len(scores))[:, None],
            np.argsort(-scores, 1, kind="stable")[:, :count],
        )
        boxes = self.boxes[selection].astype(np.float64)
        candidate_indices = (
            selection[1] if self.candidate_indices is None else self.candidate_indices[selection]
        )
        return Objects(boxes, scores[selection], self.classes[selection], candidate_indices)


def box_iou(single_boxes: Array, other_boxes: Array) -> Array:
    """Return the IoU of one box of each sample with all `other_boxes` of that sample."""
    intersection, union = _intersection_and_union(single_boxes, other_boxes)
    return np.asarray(intersection / np.maximum(union, 1e-30))


def _intersection_and_union(single_boxes: Array, other_boxes: Array) -> tuple[Array, Array]:
    box = single_boxes[:, None]
    # Each axis is computed by itself, since NumPy is slow along a last axis of two.
    width, height = (
        np.minimum(box[..., axis + 2], other_boxes[..., axis + 2])
        - np.maximum(box[..., axis], other_boxes[..., axis])
        for axis in (0, 1)
    )
    intersection = np.maximum(width, 0) * np.maximum(height, 0)
    return intersection, _area(box) + _area(other_boxes) - intersection


def read_channels(values: Array, channels: OutputChannels, candidates: int) -> Array:
    """Return `channels` of an output's `values`, in the shape (samples, candidates, channels)."""
    # If successive candidates are adjacent in memory, the output is stored channel by channel.
    if channels.candidate_step == 1:
        rows = values.reshape(len(values), -1, candidates).swapaxes(1, 2)
    else:
        rows = values.reshape(len(values), candidates, -1)
    return rows[..., channels.first : channels.first + channels.count]


def _read_scores(values: Array, channels: OutputChannels, candidates: int) -> Array:
    """Return what `read_channels` does, with 0 for each score that is negative or not finite."""
    scores = read_channels(values, channels, candidates)
    return np.where(np.isfinite(scores) & (scores > 0), scores, 0)


def read_maps(values: Array, layout: BoxLayout) -> Array:
    """Return the scores in a grid's `values`, in the shape (samples, classes, rows, columns)."""
    scores = _read_scores(values, layout.scores, layout.candidates).swapaxes(1, 2)
    return scores.reshape(*scores.shape[:2], *(layout.grid or ()))


def read_candidates(
    outputs: Sequence[Array],
    layout: BoxLayout,
    min_score: float = _MIN_SCORE,
    coordinates: Array | None = None,
) -> Objects:
    """Return every candidate in a detector's real `outputs`; one that is no object scores 0.

    So may one below `min_score`. `coordinates` replaces the output that has the boxes, for a result
    in another unit.
    """
    if layout.heads is not None:
        return Objects(*read_heads(outputs, layout, min_score))
    assert layout.coordinates is not None  # noqa: S101 - for the type checker
    count = layout.candidates
    box_output = outputs[layout.main_output] if coordinates is None else coordinates
    numbers = read_channels(box_output, layout.coordinates, count)
    is_valid = np.asarray((np.abs(numbers) < MAX_COORDINATE).all(axis=-1))
    boxes = to_corners(np.where(is_valid[..., None], numbers, 0), layout.order)
    is_valid &= (boxes[..., 2:] > boxes[..., :2]).all(axis=-1)
    class_scores = _read_scores(outputs[layout.scores.output], layout.scores, count)
    factor = PERCENT if layout.in_percent else 1
    scores = class_scores.max(axis=-1) * factor
    classes = class_scores.argmax(axis=-1) + layout.first_class
    if (channel := layout.objectness) is not None:
        objectness = _read_scores(outputs[channel.output], channel, count)[..., 0] * factor
        is_valid &= objectness >= min_score
        with np.errstate(over="ignore"):
            scores = scores * objectness
    if (channel := layout.class_numbers) is not None:
        rounded = np.floor(read_channels(outputs[channel.output], channel, count)[..., 0] + 0.5)
        is_valid &= (rounded >= 0) & (rounded <= MAX_CLASS_NUMBER)
        classes = np.where(is_valid, rounded, 0).astype(np.int64) + layout.first_class
    # This output says how many of the first candidates are valid.
    if layout.count_output is not None:
        is_valid &= np.arange(count) < np.floor(outputs[layout.count_output].reshape(-1, 1) + 0.5)
    return Objects(boxes, np.where(is_valid, scores, 0), classes)


def decode_boxes(
    outputs: Sequence[Array], layout: BoxLayout, left_out: Array | None = None
) -> Objects:
    """Return the objects that metrics count in a detector's `outputs`, without duplicates.

    `left_out` marks candidates to drop beforehand.
    """
    candidates = read_candidates(outputs, layout)
    if left_out is not None:
        candidates.scores[left_out] = 0
    return _select_objects(candidates)


def _select_objects(candidates: Objects) -> Objects:
    return suppress(candidates.best(_MIN_SCORE, _MAX_CANDIDATES), _SAME_OBJECT_IOU)


def decode_with_duplicates(outputs: Sequence[Array], layout: BoxLayout) -> tuple[Objects, Array]:
    """Return what `decode_boxes` does, and which candidates it drops for a better box."""
    candidates = read_candidates(outputs, layout)
    dropped = candidates.scores >= _MIN_SCORE
    survivors = _select_objects(candidates)
    assert survivors.candidate_indices is not None  # noqa: S101 - for the type checker
    dropped[np.nonzero(survivors.scores)[0], survivors.candidate_indices[survivors.scores > 0]] = (
        False
    )
    return survivors, dropped


def pair_candidates(
    original: Sequence[Array], module: Sequence[Array], layout: BoxLayout, least: float
) -> tuple[Array, Array, Array]:
    """Find the original's candidates with a score of `least` or more among the module's.

    A model that lists its own objects ranks them, and two close scores swap whole rows of the list.
    Returns the sample, the original's row and the module's row of each candidate that is found.
    """
    expected = read_candidates(original, layout).best(least, _MAX_CANDIDATES)
    actual = read_candidates(module, layout).best(_MIN_SCORE, _MAX_CANDIDATES)
    assert expected.candidate_indices is not None  # noqa: S101 - for the type checker
    assert actual.candidate_indices is not None  # noqa: S101 - for the type checker
    partners = np.full(expected.scores.shape, -1)
    for rank in range(expected.scores.shape[1]):
        samples = np.flatnonzero(expected.scores[:, rank])
        overlap = box_iou(expected.boxes[samples, rank], actual.boxes[samples])
        is_same = (overlap > _SAME_OBJECT_IOU) & (actual.scores[samples] > 0)
        is_same &= actual.classes[samples] == expected.classes[samples, rank, None]
        # The score tells a box from its duplicates.
        likeness = overlap - np.abs(actual.scores[samples] - expected.scores[samples, rank, None])
        closest = np.where(is_same, likeness, -np.inf).argmax(axis=1)
        partners[samples, rank] = np.where(
            is_same.any(axis=1), actual.candidate_indices[samples, closest], -1
        )
    is_found = partners >= 0
    return np.nonzero(is_found)[0], expected.candidate_indices[is_found], partners[is_found]


def move_duplicates(
    duplicates: Array, original: Sequence[Array], module: Sequence[Array], layout: BoxLayout
) -> Array:
    """Return the marks of the original's `duplicates` in the rows where the module lists them."""
    samples, rows, partners = pair_candidates(original, module, layout, _MIN_SCORE)
    is_survivor = ~duplicates[samples, rows]
    marks = duplicates.copy()
    marks[samples, partners] = True
    marks[samples[is_survivor], partners[is_survivor]] = False
    return marks


def true_boxes(truth: Truth, layout: BoxLayout) -> Objects:
    """Return the true boxes in the unit of a detector: pixels, or shares of the frame."""
    in_pixels = truth.frame and not layout.in_shares
    boxes = to_corners(truth.values[..., 1:].astype(np.float64), BoxOrder.CENTRE_AND_SIZE)
    # `frame` is a tuple, so twice it is (width, height, width, height).
    return _as_objects(truth, boxes * (truth.frame * 2 if in_pixels else 1))


def find_peaks(maps: Array, least: float) -> Objects:
    """Return the local maxima from `least` up in `maps` of (samples, classes, height, width)."""
    maps = np.nan_to_num(maps, posinf=0.0, neginf=0.0)
    return suppress(list_peaks(maps).best(least, _MAX_CANDIDATES), NEIGHBOURS)


def list_peaks(maps: Array) -> Objects:
    """Return each cell of finite `maps` as an object, which scores 0 unless it is a local maximum.

    Of equal neighbours, as where int8 saturates, the one with the highest surroundings wins.
    """
    surroundings = np.zeros_like(maps)
    with np.errstate(over="ignore"):
        for neighbour in _shifted(maps):
            surroundings += neighbour
    is_peak = maps > 0
    for neighbour, its_surroundings in zip(_shifted(maps), _shifted(surroundings), strict=True):
        is_peak &= (maps > neighbour) | ((maps == neighbour) & (surroundings >= its_surroundings))
    classes, rows, columns = np.indices(maps.shape[1:]).reshape(3, -1)
    scores = np.where(is_peak, maps, 0).reshape(len(maps), -1)
    boxes = np.broadcast_to(_around_cells(columns, rows), (*scores.shape, COORDINATES))
    return Objects(boxes, scores, np.broadcast_to(classes, scores.shape))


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


def to_corners(boxes: Array, order: BoxOrder) -> Array:
    """Return left, top, right and bottom of `boxes`, whose last axis has this `order`."""
    if order is not BoxOrder.CENTRE_AND_SIZE:
        return boxes if order is BoxOrder.CORNERS else boxes[..., [1, 0, 3, 2]]
    centres = boxes[..., :2]
    halves = boxes[..., 2:] / 2
    return np.concatenate([centres - halves, centres + halves], axis=-1)


def _area(boxes: Array) -> Array:
    width, height = (np.maximum(boxes[..., axis + 2] - boxes[..., axis], 0) for axis in (0, 1))
    return np.asarray(width * height)


def suppress(candidates: Objects, max_iou: float, max_count: int = _MAX_OBJECTS) -> Objects:
    """Return up to `max_count` objects of each sample, by greedy non-maximum suppression.

    The best candidate is taken, of equal ones the first. It drops those of its class that it
    overlaps by more than `max_iou`, and so on. All samples are handled at once.
    """
    boxes, scores, classes, candidate_indices = candidates
    remaining = scores.copy()
    samples = np.arange(len(scores))
    winners: list[Array] = []
    winner_scores = []
    while not winners or (len(winners) < max_count and remaining.any()):
        best = remaining.argmax(axis=1)
        winners.append(best)
        winner_scores.append(remaining[samples, best])
        unfinished_samples = np.flatnonzero(winner_scores[-1])
        intersection, union = _intersection_and_union(
            boxes[unfinished_samples, best[unfinished_samples]], boxes[unfinished_samples]
        )
        is_same_class = (
            classes[unfinished_samples]
            == classes[unfinished_samples, best[unfinished_samples], None]
        )
        is_duplicate = (
            is_same_class & (intersection > 0) & (intersection > union * union.dtype.type(max_iou))
        )
        remaining[unfinished_samples] = np.where(is_duplicate, 0, remaining[unfinished_samples])
        remaining[samples, best] = 0
    selection = (samples[:, None], np.stack(winners, axis=1))
    return Objects(
        boxes[selection],
        np.stack(winner_scores, axis=1),
        classes[selection],
        selection[1] if candidate_indices is None else candidate_indices[selection],
    )
