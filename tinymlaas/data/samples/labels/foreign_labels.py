"""Finds the labels of a data set that are none of the model's classes, beside others that are.

Such a label may be a stray, as a folder ``unsorted`` is, or a misspelt class. A figure without it
could mislead, so a test stops unless the user leaves it out.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.folders.omissions import is_noise
from tinymlaas.data.samples.groups import to_names
from tinymlaas.models.arrays import Array
from tinymlaas.models.class_names import UserClassNames


class ForeignLabels(NamedTuple):
    """A `mask` of the labels that are no class of the model, and their distinct `names`.

    `are_few` says that they are under half of the names, and at most half of the labels. A number
    is never one of a few, since the labels may be for another output.
    """

    mask: Array
    names: tuple[str, ...]
    are_few: bool

    def describe(self, *, are_kept: bool) -> str:
        """Return a note such as "left out 3 of 90 samples, as the model has no class 'jump'".

        With `are_kept`, it says that they "were run but not scored".
        """
        count = f"{self.mask.sum():,} of {len(self.mask):,} samples"
        done = f"{count} were run but not scored" if are_kept else f"left out {count}"
        return f"{done}, as the model has no class {_quote_names(self.names)}"


def refuse_foreign_labels(
    names: Iterable[str], known_classes: Sequence[str], location: str
) -> None:
    """Raise UsageError for these `names` of labels in a file, unless they all mean no class."""
    if unknown := [name for name in names if name and not is_noise(name)]:
        reason = Code.UNKNOWN_CLASSES(
            labels=_quote_names(unknown), classes=_quote_names(known_classes)
        )
        raise UsageError(about_file(location, reason))


def _quote_names(names: Iterable[str]) -> str:
    return join_names([repr(name[:40]) for name in dict.fromkeys(names)])


def list_known_classes(names: Sequence[str], outputs: Sequence[TensorSpec]) -> Sequence[str]:
    """Return the valid labels: the model's class `names`, or else its class numbers."""
    if names:
        return (*names, *(names.own if isinstance(names, UserClassNames) else ()))
    sizes = [max(output.size, 2) for output in outputs]
    # Only a single output tells the classes, and a huge one is not listed. One score has two.
    return [*map(str, range(sizes[0]))] if len(sizes) == 1 and sizes[0] <= 1 << 16 else ()


def find_foreign_labels(labels: Array | None, known_classes: Sequence[str]) -> ForeignLabels | None:
    """Find the samples whose label is not among the model's `known_classes`.

    The result is None if all labels are known, or none is. It is None too if the labels count the
    model's classes from 1.
    """
    if labels is None or labels.dtype.kind not in "US" or labels.size != len(labels):
        return None
    distinct_labels, label_indices = np.unique(to_names(labels), return_inverse=True)
    keys = set(map(_to_key, known_classes))
    is_foreign = np.array([_to_key(label) not in keys for label in distinct_labels.tolist()], bool)
    names = tuple(distinct_labels[is_foreign].tolist())
    mask = is_foreign[label_indices]
    counts_from_one = names == (str(len(keys)),) and "0" in keys - {*distinct_labels.tolist()}
    if not 0 < len(names) < len(distinct_labels) or counts_from_one:
        return None
    are_few = 2 * len(names) < len(distinct_labels) and 2 * mask.sum() <= len(mask)
    has_numbers = any(name.removeprefix("-").isdecimal() for name in names)
    return ForeignLabels(mask, names, are_few and not has_numbers)


def _to_key(name: str) -> str:
    return unicodedata.normalize("NFKC", name).strip().casefold()
