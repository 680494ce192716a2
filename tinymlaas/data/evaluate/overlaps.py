"""Measures how well marked elements overlap the true ones: IoU of masks, and F1 of labels.

Each figure is computed once for every *replicate*: on all samples, and then without each of the
`folds` in turn. Without `truth`, the answers of the `original` model stand in for it; `module` has
those of the compiled one.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.data.evaluate.jackknife import Replicates, ratio, replicate_sums
from tinymlaas.data.evaluate.truth import Array


def count_per_class(classes: Array, mask: Array, width: int) -> Array:
    """Return how often each of `width` classes is among each sample's `classes` in `mask`."""
    rows, columns = np.nonzero(mask & (classes >= 0) & (classes < width))
    cells = rows * width + classes[rows, columns].astype(np.int64)
    return np.bincount(cells, minlength=len(classes) * width).reshape(-1, width)


def overlap_share(
    name: MetricName, hits: Array, predicted_counts: Array, true_counts: Array, folds: Array
) -> Array:
    """Return the IoU or F1 of each replicate and class, from counts for each sample and class.

    IoU = hits / (predicted + true − hits), and F1 = 2 × hits / (predicted + true).
    """
    hits, predicted_counts, true_counts = (
        replicate_sums(counts, folds) for counts in (hits, predicted_counts, true_counts)
    )
    union = (
        predicted_counts + true_counts - hits
        if name is MetricName.IOU
        else (predicted_counts + true_counts) / 2
    )
    return ratio(hits, np.where(true_counts > 0, union, 0))


def mask_figures(
    truth: Array | None, original: Array | None, module: Array, width: int, folds: Array
) -> Replicates | None:
    """Return the IoU of each of `width` classes; the arrays have a class for each position."""
    if (expected := original if truth is None else truth) is None:
        return None
    is_judged = (expected >= 0) & (expected < width)
    true_counts = count_per_class(expected, is_judged, width)

    def share(classes: Array) -> Array:
        hits = count_per_class(classes, classes == expected, width)
        predicted_counts = count_per_class(classes, is_judged, width)
        return overlap_share(MetricName.IOU, hits, predicted_counts, true_counts, folds)

    return _figures(MetricName.IOU, share, true_counts, truth, original, module)


def mark_figures(
    name: MetricName, truth: Array | None, original: Array | None, module: Array, folds: Array
) -> Replicates | None:
    """Return the IoU or F1 of each label; the arrays are bools of (samples, labels, positions)."""
    if (expected := original if truth is None else truth) is None:
        return None
    true_counts = expected.sum(axis=2)

    def share(marks: Array) -> Array:
        return overlap_share(
            name, (marks & expected).sum(axis=2), marks.sum(axis=2), true_counts, folds
        )

    return _figures(name, share, true_counts, truth, original, module)


def _figures(
    name: MetricName,
    share: Callable[[Array], Array],
    true_counts: Array,
    truth: Array | None,
    original: Array | None,
    module: Array,
) -> Replicates:
    """Score both models' answers with `share`; the original is scored only against a truth."""
    original_figures = None if truth is None or original is None else share(original)
    return Replicates(
        name, original_figures, share(module), (true_counts > 0).sum(axis=0), original is not None
    )
