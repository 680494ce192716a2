"""Chooses a limited number of rows from all over some samples, and from each of their classes."""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array

# The most rows that a class is guaranteed, before the rest is shared out.
_ENOUGH_OF_A_CLASS = 50


def stratified_rows(count: int, max_rows: int, labels: Array | None = None) -> Array:
    """Choose a deterministic, stratified subsample of up to `max_rows` of `count` rows, sorted.

    Each class of `labels` gets a minimum number of rows, and the rest is shared out by the sizes of
    the classes. Labels that are not classes, such as a regression's targets, are ignored.
    """
    if count <= max_rows:
        return np.arange(count)
    classes = _class_of_each_row(labels, count, max_rows)
    sizes = np.bincount(classes)
    # The guarantees take up to half of the rows, but each class gets at least one.
    guaranteed = np.minimum(sizes, np.clip(max_rows // (2 * len(sizes)), 1, _ENOUGH_OF_A_CLASS))
    remaining = sizes - guaranteed
    # Rounding the running sum, and not each share, makes the shares add up exactly.
    shares = np.diff(
        np.cumsum(remaining) * (max_rows - guaranteed.sum()) // remaining.sum(), prepend=0
    )
    members = np.split(np.argsort(classes, kind="stable"), np.cumsum(sizes)[:-1])
    generator = np.random.Generator(np.random.Philox(0))
    picked = []
    for rows, quota in zip(members, guaranteed + shares, strict=True):
        # One random row of each stretch: a fixed step could coincide with a period of the data.
        edges = np.arange(quota + 1) * len(rows) // quota
        picked.append(rows[edges[:-1] + (generator.random(quota) * np.diff(edges)).astype(int)])
    return np.sort(np.concatenate(picked))


def _class_of_each_row(labels: Array | None, count: int, max_classes: int) -> Array:
    """Return a class number for each row; all 0 unless `labels` has up to `max_classes` classes."""
    if labels is not None and labels.shape[:1] == (count,) and labels.size:
        flat = labels.reshape(count, -1)
        if flat.shape[1] == 1 or flat.dtype.kind in "biuf":
            # Rows of several numbers are taken for one-hot labels.
            column = flat[:, 0] if flat.shape[1] == 1 else flat.argmax(axis=1)
            kinds, classes = np.unique(column, return_inverse=True)
            if len(kinds) <= max_classes:
                return classes
    return np.zeros(count, np.int8)
