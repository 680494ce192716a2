"""Divides samples into cross-validation folds, keeping each person or recording in one fold."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

Fold = tuple[Array, Array]
"""The rows to fit on, and the rows that are held out."""


def make_folds(
    labels: Array, groups: Array, count: int, seed: int, *, by_time: bool = False
) -> list[Fold]:
    """Return up to `count` cross-validation folds, with the classes spread evenly over them.

    Samples with the same value in `groups`, such as one person's, stay in one fold. With `by_time`
    those values rise with time, and a fold holds out successive groups of each class. The last
    fold then has the latest ones.
    """
    names, groups = np.unique(groups, return_inverse=True)
    # [groups, classes]: the share of each class's samples that each group has.
    shares = np.zeros((len(names), labels.max() + 1))
    np.add.at(shares, (groups, labels), 1 / np.bincount(labels)[labels])
    fold_of = _assign_by_time(shares, count) if by_time else _assign_evenly(shares, count, seed)
    if not np.ptp(fold_of):  # each class is one group
        fold_of = _assign_evenly(shares, count, seed)
    test_masks = (fold_of[groups] == fold for fold in np.unique(fold_of))
    return [(np.flatnonzero(~is_test), np.flatnonzero(is_test)) for is_test in test_masks]


def _assign_by_time(shares: Array, count: int) -> Array:
    """Return each group's fold. A group with several classes counts for the rarest of them."""
    has_class = shares > 0
    classes = np.where(has_class, has_class.sum(axis=0), np.inf).argmin(axis=1)
    fold_of = np.zeros(len(shares), int)
    for label in np.unique(classes):
        latest_first = np.flatnonzero(classes == label)[::-1]
        size = len(latest_first)
        fold_of[latest_first] = count - 1 - np.arange(size) * count // size
    _spread_classes(fold_of, has_class, count)
    return fold_of


def _spread_classes(fold_of: Array, has_class: Array, count: int) -> None:
    """Move the earliest group of each class that lies in one fold, where it cannot be tested."""
    members = [np.flatnonzero(in_class) for in_class in has_class.T if in_class.sum() > 1]
    for groups in members:
        if np.ptp(fold_of[groups]):
            continue
        untested = []
        for fold in range(count):
            fold_of[groups[0]] = fold
            untested.append(sum(not np.ptp(fold_of[class_groups]) for class_groups in members))
        fold_of[groups[0]] = np.argmin(untested)


def _assign_evenly(shares: Array, count: int, seed: int) -> Array:
    """Return each group's fold, given its `shares` of each class."""
    # The largest group first, each to the fold that has the least of its classes.
    # scikit-learn's StratifiedGroupKFold does the same, but takes seconds for 2,000 groups.
    order = np.random.default_rng(seed).permutation(len(shares))
    filled = np.zeros((min(count, len(shares)), shares.shape[1]))
    fold_of = np.zeros(len(shares), int)
    for group in order[np.argsort(-shares.max(axis=1)[order], kind="stable")]:
        # The tiny term breaks ties in favour of the emptiest fold.
        fold_of[group] = np.argmin((filled + 1e-6 * filled.sum(1)[:, None]) @ shares[group])
        filled[fold_of[group]] += shares[group]
    return fold_of
