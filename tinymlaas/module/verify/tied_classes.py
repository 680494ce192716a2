"""Accepts either class where the best scores of a tree ensemble are tied within rounding."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array

TIE = 5e-5
"""Scores that differ by no more than this are tied: votes of 16 bits can swap their order."""


def accept_tied_classes(expected: Sequence[Array], actual: Sequence[Array]) -> tuple[Array, ...]:
    """Return the `expected` labels and scores, with the labels changed where a tie allows it.

    `expected` are the reference's outputs, and `actual` the compiled module's. If the module's
    scores choose a class that ties with the reference's best, that class's label is expected. It is
    taken from another sample in which that class wins, or else from the module. Outputs other than
    integer labels followed by float scores are returned unchanged.
    """
    kinds = [output.dtype.kind for output in expected]
    if kinds != ["i", "f"] or expected[1].shape[:-1] != expected[0].shape:
        return tuple(expected)
    (labels, scores) = expected
    (module_labels, module_scores) = actual
    best = scores.argmax(axis=-1)
    module_best = module_scores.argmax(axis=-1)
    gap = scores.max(axis=-1) - np.take_along_axis(scores, module_best[..., None], -1)[..., 0]
    label_of = dict(zip(best.ravel().tolist(), labels.ravel().tolist(), strict=True))
    labels = labels.copy()
    for position in map(tuple, np.argwhere((best != module_best) & (gap <= TIE))):
        labels[position] = label_of.get(int(module_best[position]), module_labels[position])
    return labels, scores
