"""Divides samples into cross-validation folds, keeping each person or recording in one fold."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

Fold = tuple[Array, Array]
"""The rows to fit on, and the rows that are held out."""


def make_folds(labels: Array, groups: Array, count: int, seed: int) -> list[Fold]:
    """Return up to `count` cross-validation folds, with the classes spread evenly over them.

    Samples with the same value in `groups`, such as one person's, stay in one fold.
    """
    names, groups = np.unique(groups, return_inverse=True)
    shares = np.zeros((len(names), labels.max() + 1))
    np.add.at(shares, (groups, labels), 1 / np.bincount(labels)[labels])
    # The largest group first, each to the fold that has the least of its classes.
    # scikit-learn's StratifiedGroupKFold does the same, but takes seconds for 2,000 groups.
    order = np.random.default_rng(seed).permutation(len(names))
    filled = np.zeros((min(count, len(names)), shares.shape[1]))
    fold_of = np.zeros(len(names), int)
    for group in order[np.argsort(-shares.max(axis=1)[order], kind="stable")]:
        fold_of[group] = np.argmin((filled + 1e-6 * filled.sum(1)[:, None]) @ shares[group])
        filled[fold_of[group]] += shares[group]
    held = (fold_of[groups] == fold for fold in np.unique(fold_of))
    return [(np.flatnonzero(~each), np.flatnonzero(each)) for each in held]
