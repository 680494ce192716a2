"""Picks a limited number of samples from all over a file, which may be sorted by class or time."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.formats.file_formats import Arrays, available_rows, rows_at
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.data.user_files.npz import ArrayHeader
from tinymlaas.models.arrays import Array
from tinymlaas.models.stratified_rows import stratified_rows

_MAX_LABEL_BYTES = 64 << 20  # a larger array is more likely a model's target pictures


class SubsampledArrays:
    """A subsample of a samples file: up to `max_rows` of its `count` samples, with indices `rows`.

    They are from the first `reach` samples, which are all unless the file is huge and compressed.
    `inputs` name the arrays of the samples, and `labels` that of their classes. `whole` has all.
    """

    def __init__(
        self,
        arrays: Arrays,
        file: ExcerptReader,
        inputs: Sequence[str],
        labels: str | None,
        count: int,
        max_rows: int,
    ) -> None:
        self.whole = arrays
        self._file = file
        self._count = count
        self.names = arrays.names
        self.unlabelled = arrays.unlabelled
        self.remarks = arrays.remarks
        self.reach = max(
            min(available_rows(arrays, input_name, file, count) for input_name in inputs), max_rows
        )
        self.rows = stratified_rows(self.reach, max_rows, self._all_labels(labels))

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type that an array has after subsampling."""
        head = self.whole.head(name)
        if (axis := self._sample_axis(head)) is None:
            return head
        return replace(head, shape=(len(self.rows), *head.shape[axis + 1 :]))

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the first `rows` of an array's subsampled rows."""
        axis = self._sample_axis(self.whole.head(name))
        if axis == 0:
            return rows_at(self.whole, name, self._file, self.rows[:rows])
        array = self.whole.get(name)
        if axis is None or array is None:
            return array
        return np.asarray(array[(0,) * axis][self.rows[:rows]])

    def _sample_axis(self, head: ArrayHeader) -> int | None:
        """Return the axis that counts the samples. Only axes of length 1 may precede it."""
        if self._count not in head.shape:
            return None
        axis = head.shape.index(self._count)
        return axis if prod(head.shape[:axis]) == 1 else None

    def _all_labels(self, name: str | None) -> Array | None:
        try:
            if name is None or self.whole.head(name).bytes > _MAX_LABEL_BYTES:
                return None
            return self.whole.get(name, self.reach)
        except UsageError:  # it is reported when the labels themselves are read
            return None
