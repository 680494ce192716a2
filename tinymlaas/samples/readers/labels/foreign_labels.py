"""Finds the few labels of a data set that are none of the model's classes, to leave them out.

Real exports have such strays: a recording labelled ``testing``, or a folder ``unsorted``. If they
are many, the data is for another model or its classes are spelt otherwise, which is an error.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.class_names import UserClassNames
from tinymlaas.samples.readers.groups import to_names
from tinymlaas.samples.readers.naming import name_list

UNJUDGED = np.iinfo(np.int64).max
"""The class of a sample with a foreign label, if it is kept to be run."""


class ForeignLabels(NamedTuple):
    """A `mask` of the labels that are no class of the model, and their distinct `names`."""

    mask: Array
    names: tuple[str, ...]

    def describe(self, *, are_kept: bool) -> str:
        """Return a note such as "left out 3 of 90 samples, as the model has no class 'jump'".

        With `are_kept`, it says that they "were run but not scored".
        """
        class_list = name_list([repr(name[:40]) for name in self.names])
        count = f"{self.mask.sum():,} of {len(self.mask):,} samples"
        done = f"{count} were run but not scored" if are_kept else f"left out {count}"
        return f"{done}, as the model has no class {class_list}"


def list_known_classes(names: Sequence[str], outputs: Sequence[TensorSpec]) -> Sequence[str]:
    """Return the valid labels: the model's class `names`, or else its class numbers."""
    if names:
        return (*names, *(names.own if isinstance(names, UserClassNames) else ()))
    sizes = [max(output.size, 2) for output in outputs]
    # Only a single output tells the classes, and a huge one is not listed. One score has two.
    return [*map(str, range(sizes[0]))] if len(sizes) == 1 and sizes[0] <= 1 << 16 else ()


def find_foreign_labels(labels: Array | None, known_classes: Sequence[str]) -> ForeignLabels | None:
    """Find the samples whose label is not among the model's `known_classes`.

    The result is None if there are none, or if about half or more are unknown. It is None too if an
    unknown label is a number: a 3 among three classes means that they count from 1.
    """
    if labels is None or labels.dtype.kind not in "US" or labels.size != len(labels):
        return None
    distinct_labels, label_indices = np.unique(to_names(labels), return_inverse=True)
    keys = set(map(_to_key, known_classes))
    is_foreign = np.array([_to_key(label) not in keys for label in distinct_labels.tolist()], bool)
    names = tuple(distinct_labels[is_foreign].tolist())
    mask = is_foreign[label_indices]
    if not 0 < 2 * len(names) < len(distinct_labels) or 2 * mask.sum() > len(mask):
        return None
    return None if any(map(str.isdecimal, names)) else ForeignLabels(mask, names)


def _to_key(name: str) -> str:
    return unicodedata.normalize("NFKC", name).strip().casefold()
