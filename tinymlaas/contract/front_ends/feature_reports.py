"""Defines the results of `tinymlaas features`."""

from __future__ import annotations

from typing import Any

from tinymlaas.contract.base import Model
from tinymlaas.contract.coded_model import CodedModel, Sentences

TOLERANCE = 1e-3
"""Features match if they differ by at most this share of the range of the user's features."""


class FeatureChange(Model):
    """A suggested change to a features file: set `key` to `value`, or remove it if None.

    `was` is what the file has now, and None if it leaves the key out.
    """

    key: str
    value: Any
    was: Any


class FeatureCheck(CodedModel):
    """How tinymlaas's features of a clip compare with those of the user's training code.

    - `error` is the largest difference as a share of the range of theirs, and None if the shapes
      differ. They match if it is at most `tolerance`.
    - `fixed_error` is the same for the fixed point of a core without an FPU, if they match.
    - `layout` is the order in which they match, perhaps only with the `changes`.
    - `changes` are the settings that came closest to theirs, with the error `changed_error`.
      `explained` is true if that is a match, or if the `notes` name a cause in the training code.
    """

    DEFAULT_CODE = "features-note"

    # Whether `error` is at most `tolerance`.
    matches: bool
    # The largest difference, as a share of the range of theirs; None if the shapes differ.
    error: float | None
    # The largest `error` that is a match.
    tolerance: float = TOLERANCE
    # The same error in fixed point, if they match.
    fixed_error: float | None = None
    # The shape of our features.
    shape: tuple[int, ...]
    # The shape of the training code's features.
    their_shape: tuple[int, ...]
    # `frames-first` or `bands-first`: the order in which they match, if any.
    layout: str | None = None
    # The settings that came closest to theirs.
    changes: tuple[FeatureChange, ...] = ()
    # The error with these settings.
    changed_error: float | None = None
    # Whether the `changes` give a match, or the `notes` name a cause.
    explained: bool = False
    # Lines for the user.
    notes: Sentences = ()


class WrittenFeatures(CodedModel):
    """A written file of training features: its array's `shape`, and `samples` per clip."""

    DEFAULT_CODE = "features-note"

    path: str
    shape: tuple[int, ...]
    samples: int
    classes: tuple[str, ...] = ()
    notes: Sentences = ()
