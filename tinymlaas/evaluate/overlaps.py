"""Measures how well marked elements overlap the true ones: IoU of masks, and F1 of labels."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.evaluate.jackknife import Replicates, ratio, replicate_sums
from tinymlaas.evaluate.truth import Array


def count_per_class(classes: Array, chosen: Array, width: int) -> Array:
    """Return how often each of `width` classes is among each sample's `chosen` `classes`."""
    rows, columns = np.nonzero(chosen & (classes >= 0) & (classes < width))
    cells = rows * width + classes[rows, columns].astype(np.int64)
    return np.bincount(cells, minlength=len(classes) * width).reshape(-1, width)


def overlap_share(
    name: MetricName, hits: Array, given: Array, wanted: Array, folds: Array
) -> Array:
    """Return the IoU or F1 of each replicate and class, from counts for each sample and class."""
    hits, given, wanted = (replicate_sums(each, folds) for each in (hits, given, wanted))
    union = given + wanted - hits if name is MetricName.IOU else (given + wanted) / 2
    return ratio(hits, np.where(wanted > 0, union, 0))


def mask_figures(
    truth: Array | None, original: Array | None, module: Array, width: int, folds: Array
) -> Replicates | None:
    """Return the IoU of each of `width` classes; the arrays have a class for each position."""
    if (expected := original if truth is None else truth) is None:
        return None
    judged = (expected >= 0) & (expected < width)
    wanted = count_per_class(expected, judged, width)

    def share(classes: Array) -> Array:
        hits = count_per_class(classes, classes == expected, width)
        given = count_per_class(classes, judged, width)
        return overlap_share(MetricName.IOU, hits, given, wanted, folds)

    return _figures(MetricName.IOU, share, wanted, truth, original, module)


def mark_figures(
    name: MetricName, truth: Array | None, original: Array | None, module: Array, folds: Array
) -> Replicates | None:
    """Return the IoU or F1 of each label; the arrays are bools of (samples, labels, positions)."""
    if (expected := original if truth is None else truth) is None:
        return None
    wanted = expected.sum(axis=2)

    def share(marks: Array) -> Array:
        return overlap_share(name, (marks & expected).sum(axis=2), marks.sum(axis=2), wanted, folds)

    return _figures(name, share, wanted, truth, original, module)


def _figures(
    name: MetricName,
    share: Callable[[Array], Array],
    wanted: Array,
    truth: Array | None,
    original: Array | None,
    module: Array,
) -> Replicates:
    before = None if truth is None or original is None else share(original)
    return Replicates(name, before, share(module), (wanted > 0).sum(axis=0), original is not None)
