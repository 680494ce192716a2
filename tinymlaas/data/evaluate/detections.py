"""Matches found objects with the true ones: COCO's mAP for boxes, and F1 for peaks.

AP is average precision, and IoU intersection over union. A peak is a local maximum in a grid of
scores. `original` has the outputs of the user's model, and `module` those of the compiled one.
Without `truth`, the original's objects stand in for it; without both, a result is None.

`folds` assigns each sample to a fold. Each figure is computed once for every *replicate*: on all
samples, and then without each fold in turn.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.box_words import BoxOrder
from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.data.evaluate import objects
from tinymlaas.data.evaluate.jackknife import Replicates, replicate_masks
from tinymlaas.data.evaluate.objects import Objects
from tinymlaas.data.evaluate.overlaps import count_per_class, overlap_share
from tinymlaas.data.evaluate.truth import Array, Truth

# COCO averages the precision over these IoU thresholds and these levels of recall.
_IOUS = np.linspace(0.5, 0.95, 10)
_RECALLS = np.linspace(0, 1, 101)


def box_figures(
    truth: Truth | None,
    original: Sequence[Array] | None,
    module: Sequence[Array],
    layout: BoxLayout,
    class_count: int,
    folds: Array,
) -> Replicates | None:
    """Return the AP of each class, from all outputs of the two models; see `decode_boxes`."""
    left_out = None
    if truth is not None:
        expected = objects.true_boxes(truth, layout)
    elif original is not None:
        # Which of an object's boxes wins is chance, and no loss; so the original's choice holds.
        survivors, left_out = objects.decode_with_duplicates(original, layout)
        expected = survivors.best(objects.CONFIDENT)
        if layout.class_numbers is not None:
            left_out = objects.move_duplicates(left_out, original, module, layout)
    else:
        return None
    class_count = max(class_count, layout.first_class + layout.scores.count)
    if layout.class_numbers is not None:
        class_count = max(class_count, int(expected.classes.max()) + 1)
    true_counts = count_per_class(expected.classes, expected.scores > 0, class_count)

    def precisions(outputs: Sequence[Array]) -> Array:
        detections = objects.decode_boxes(outputs, layout, left_out)
        return average_precisions(detections, expected, true_counts, folds)

    original_precisions = None if truth is None or original is None else precisions(original)
    samples_per_class = (true_counts > 0).sum(axis=0)
    # The last argument says whether there is an original, against which the module has a loss.
    return Replicates(
        MetricName.MAP,
        original_precisions,
        precisions(module),
        samples_per_class,
        original is not None,
    )


def align_lists(
    original: Sequence[Array], module: Sequence[Array], layout: BoxLayout
) -> tuple[Array, Array, Array]:
    """Return both models' lists of objects in the original's order, and which rows they share.

    The lists have the shape (samples, rows, all channels of the output with the coordinates).
    Only confident objects are shared: the rest of a list is filled by chance.
    """
    assert layout.coordinates is not None  # noqa: S101 - for the type checker
    position = layout.main_output
    width = original[position][0].size // layout.candidates
    channels = layout.coordinates.model_copy(update={"first": 0, "count": width})
    expected, actual = (
        objects.read_channels(outputs[position], channels, layout.candidates)
        for outputs in (original, module)
    )
    samples, rows, partners = objects.pair_candidates(original, module, layout, objects.CONFIDENT)
    aligned = actual.copy()
    aligned[samples, rows] = actual[samples, partners]
    is_shared = np.zeros(expected.shape[:2], bool)
    is_shared[samples, rows] = True
    return expected, aligned, is_shared


def with_order_of_truth(layout: BoxLayout, outputs: Sequence[Array], truth: Truth) -> BoxLayout:
    """Return `layout` with the order of coordinates that matches most true boxes."""
    expected = objects.true_boxes(truth, layout)
    orders = dict.fromkeys((layout.order, *BoxOrder))  # its own wins a tie

    def count_matches(variant: BoxLayout) -> int:
        return int(_match(objects.decode_boxes(outputs, variant), expected, _IOUS[:1]).sum())

    return max((layout.model_copy(update={"order": order}) for order in orders), key=count_matches)


def peak_figures(
    truth: Truth | None, original: Array | None, module: Array, least: float, folds: Array
) -> Replicates | None:
    """Return the F1 of each class, from maps of (samples, classes, height, width).

    `least` is the lowest score that counts as a peak.
    """
    if truth is not None:
        expected = objects.true_peaks(truth, *module.shape[2:])
    elif original is not None:
        expected = objects.find_peaks(original, least)
    else:
        return None
    class_count = module.shape[1]
    true_counts = count_per_class(expected.classes, expected.scores > 0, class_count)

    def share(maps: Array) -> Array:
        """Return the F1 of the peaks in `maps`, by replicate and class."""
        peaks = objects.find_peaks(maps, least)
        # Each peak has a small box around it. `NEIGHBOURS` is the IoU that two such boxes exceed if
        # the peaks are at most one cell apart.
        matched = _match(peaks, expected, np.array([objects.NEIGHBOURS]))[..., 0]
        hits, predicted_counts = (
            count_per_class(peaks.classes, x, class_count) for x in (matched, peaks.scores > 0)
        )
        return overlap_share(MetricName.F1, hits, predicted_counts, true_counts, folds)

    original_f1 = None if truth is None or original is None else share(original)
    samples_per_class = (true_counts > 0).sum(axis=0)
    # The last argument says whether there is an original, against which the module has a loss.
    return Replicates(
        MetricName.F1, original_f1, share(module), samples_per_class, original is not None
    )


def average_precisions(
    detections: Objects, expected: Objects, true_counts: Array, folds: Array
) -> Array:
    """Return the AP by replicate and class: the mean precision over 101 recalls and ten IoUs.

    `true_counts` counts the true objects of each sample and class.
    """
    matched = _match(detections, expected, _IOUS)
    masks = replicate_masks(folds)
    precision_table = np.full((len(masks), true_counts.shape[1]), np.nan)
    for class_number in np.flatnonzero(true_counts.any(axis=0)).tolist():
        samples, columns = np.nonzero(
            (detections.scores > 0) & (detections.classes == class_number)
        )
        order = np.argsort(-detections.scores[samples, columns], kind="stable")
        samples, hits = samples[order], matched[samples[order], columns[order]]
        for replicate, mask in enumerate(masks):
            if total := int(true_counts[mask, class_number].sum()):
                precision_table[replicate, class_number] = _mean_precision(
                    hits[mask[samples]].T, total
                )
    return precision_table


def _mean_precision(hits: Array, total: int) -> float:
    """Return the interpolated precision of ranked `hits`, which have a row for each IoU.

    `total` is the number of true objects. The precision at a level of recall is the highest at
    that or any higher recall. A padded 0 serves the levels that are never reached.
    """
    true_positives = hits.cumsum(axis=1)
    precision = np.pad(true_positives / np.arange(1, hits.shape[1] + 1), ((0, 0), (0, 1)))
    best = np.maximum.accumulate(precision[:, ::-1], axis=1)[:, ::-1]
    ranks = np.array([np.searchsorted(row, _RECALLS) for row in true_positives / total])
    return float(np.take_along_axis(best, ranks, axis=1).mean())


def _match(detections: Objects, expected: Objects, ious: Array) -> Array:
    """Return [samples, objects, ious]: whether each found object matches a true one.

    `ious` are ascending thresholds, and each has its own matching. The object with the highest
    score chooses first. It takes the unmatched true object of its class that it overlaps most.
    """
    matched = np.zeros((*detections.scores.shape, len(ious)), bool)
    is_unmatched = np.repeat(expected.scores[:, None] > 0, len(ious), axis=1)
    for rank in range(detections.scores.shape[1]):
        samples = np.flatnonzero(detections.scores[:, rank])
        overlap = objects.box_iou(detections.boxes[samples, rank], expected.boxes[samples])
        overlap *= expected.classes[samples] == detections.classes[samples, rank, None]
        near = overlap.max(axis=1) >= ious[0]
        samples, unmatched_overlap = (
            samples[near],
            overlap[near, None] * is_unmatched[samples[near]],
        )
        matched[samples, rank] = hit = unmatched_overlap.max(axis=2) >= ious
        rows, levels = np.nonzero(hit)
        is_unmatched[samples[rows], levels, unmatched_overlap.argmax(axis=2)[hit]] = False
    return matched
