"""Accepts another order or choice of a detector's boxes, where their scores tie within rounding.

Tied rows may change places, and each is then compared in full. A tied candidate that the reference
has left out may also take a row's place. That row must have the same score. Its other numbers are
unknown, and so are the rows after it, which may differ too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import FLOAT32_TOLERANCE
from tinymlaas.module.verify.reference.selections import Selection, measure_tie_margins

_MAX_DISTANCE = 10 * FLOAT32_TOLERANCE  # between two rows that are of the same candidate


class AcceptedBoxes(NamedTuple):
    """The `outputs` to expect, and the number of samples in which some rows are not compared."""

    outputs: tuple[Array, ...]
    unchecked_count: int


def accept_tied_boxes(
    expected: Sequence[Array], actual: Sequence[Array], samples: Array, selection: Selection
) -> AcceptedBoxes:
    """Return the reference's `expected` outputs, with the module's `actual` choices at ties.

    Each output has the shape (samples, …). `selection` describes those with the numbers `samples`.
    """
    accepted = tuple(output.copy() for output in expected)
    row_count = selection.scores.shape[1]
    row_outputs = [n for n in selection.outputs if row_count in expected[n].shape[1:]]
    if not row_outputs:
        return AcceptedBoxes(accepted, 0)

    def view_rows(output: Array, sample: int) -> Array:
        return np.moveaxis(output[sample], output.shape[1:].index(row_count), 0)

    # A class of 1 may equal a score of 1, but not in every row of every sample.
    score_masks = [
        np.logical_and.reduce(
            [
                (scores == view_rows(expected[n], sample).T).T[~np.isnan(scores)].all(axis=0)
                for sample, scores in zip(samples, selection.scores, strict=True)
            ]
        )
        for n in row_outputs
    ]
    unchecked_count = 0
    for sample, scores, is_contested in zip(
        samples, selection.scores, selection.is_contested, strict=True
    ):
        reference_rows = [view_rows(accepted[n], sample) for n in row_outputs]
        module_rows = [view_rows(actual[n], sample) for n in row_outputs]
        order, first_unmatched = _match_rows(reference_rows, module_rows, scores)
        for rows in reference_rows:
            rows[...] = rows[order]
        if first_unmatched is None or not is_contested[first_unmatched]:
            continue
        unchecked_count += 1
        # Without suppression, the later rows have the same scores whichever candidate is taken.
        known_scores_end = first_unmatched + 1 if selection.suppresses else row_count
        for rows, actual_rows, is_score in zip(
            reference_rows, module_rows, score_masks, strict=True
        ):
            is_unknown = np.isfinite(actual_rows)
            is_unknown[:first_unmatched] = False
            is_unknown[:known_scores_end] &= ~is_score
            np.copyto(rows, actual_rows, where=is_unknown)
        if selection.suppresses:
            for number in set(selection.outputs).difference(row_outputs):  # the number of boxes
                accepted[number][sample] = actual[number][sample]
    return AcceptedBoxes(accepted, unchecked_count)


def _match_rows(
    reference_rows: Sequence[Array], module_rows: Sequence[Array], scores: Array
) -> tuple[Array, int | None]:
    """Find for each of the module's rows an equal one among the reference's that tie with it.

    Return the reference's rows in that order, and the first row that has no match, if any.
    """
    flat_outputs = [
        (x.reshape(len(x), -1).astype(np.float64), y.reshape(len(y), -1).astype(np.float64))
        for x, y in zip(reference_rows, module_rows, strict=True)
    ]
    # Each output is measured by its own largest number.
    pairs = [(x / peak, y / peak) for x, y in flat_outputs if (peak := np.abs(x).max() or 1)]
    reference, module = (np.hstack(side) for side in zip(*pairs, strict=True))
    order = np.arange(len(scores))
    for row, (score, margin) in enumerate(zip(scores, measure_tie_margins(scores), strict=True)):
        is_tied = np.abs(scores[order[row:]] - score) <= margin
        is_tied[0] = True
        tied_rows = row + np.flatnonzero(is_tied)
        distances = np.abs(reference[order[tied_rows]] - module[row]).max(axis=1)
        best = tied_rows[distances.argmin()]
        order[[row, best]] = order[[best, row]]
        if not distances.min() <= _MAX_DISTANCE:
            return order, row
    return order, None
