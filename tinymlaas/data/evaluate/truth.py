"""Holds the right answers of samples whose truth is more than one class each."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]
NO_BOX = -1
"""The class of a row that only fills up a sample's boxes."""


class TruthKind(StrEnum):
    """The forms of truth.

    values: a real number for each element of the output. marks: 0 or 1 for each element of the
    output. masks: a class for each position; a number that is no class is not judged. boxes: rows
    of class, centre x, centre y, width and height, as shares of the network's input.
    """

    VALUES = "values"
    MARKS = "marks"
    MASKS = "masks"
    BOXES = "boxes"


@dataclass(frozen=True)
class Truth:
    """The right answers, with the samples along the first axis of `values`.

    Boxes have the `frame`: the width and height of the network's input in pixels, if it has any.
    """

    kind: TruthKind
    values: Array
    frame: tuple[int, ...] = ()


def join_truths(parts: Sequence[Truth | None]) -> Truth | None:
    """Return the truth of samples that were read in `parts`, if they have any."""
    if not (truths := [part for part in parts if part is not None]):
        return None
    return replace(truths[0], values=np.concatenate([truth.values for truth in truths]))


def take_truth(truth: Truth | None, rows: Array | slice | list[int]) -> Truth | None:
    """Return the truth of the samples `rows`, if there is any."""
    return truth and replace(truth, values=truth.values[rows])
