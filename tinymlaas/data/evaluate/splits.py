"""Tells from labelled samples where one linear output splits two classes.

A logit is split at 0, and a score that was fitted to 0 and 1 at 0.5. Their graphs are the same.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.heads import SPLITS

Array = npt.NDArray[Any]
_MIN_SAMPLES = 3  # of each class
_STANDARD_ERRORS = 2.0  # a difference of so many is no chance


def fits_as_logit(values: Array, labels: Array) -> bool:
    """Return whether the sigmoid of `values` is nearer to the `labels` than they are themselves."""
    return labels.shape != values.shape or bool(_gains_of_sigmoid(values, labels).mean() >= 0)


def confirms_split(values: Array, labels: Array, meaning: Meaning) -> bool:
    """Return whether the samples leave no doubt that `values` have this one of the two meanings.

    It must fit the labels clearly better, and most of each class must lie on its side of the
    split. The other meaning must not get clearly more samples right, by McNemar's test.
    """
    if labels.shape != values.shape or min((labels == 0).sum(), (labels == 1).sum()) < _MIN_SAMPLES:
        return False
    is_logit = meaning is Meaning.LOGITS
    gains = _gains_of_sigmoid(values, labels) * (1 if is_logit else -1)
    # The mean's t-test would fail for logits, whose few largest gains are enormous.
    gains = np.clip(gains, -1, 1)
    fits_better = gains.mean() > _STANDARD_ERRORS * gains.std(ddof=1) / np.sqrt(len(gains))
    is_right = (values > SPLITS[meaning]) == labels
    is_other_right = (values > SPLITS[Meaning.SCORE if is_logit else Meaning.LOGITS]) == labels
    lost_count = is_other_right.sum() - is_right.sum()
    return bool(
        fits_better
        and min(is_right[labels == 0].mean(), is_right[labels == 1].mean()) > 0.5
        and lost_count <= _STANDARD_ERRORS * np.sqrt((is_right != is_other_right).sum())
    )


def _gains_of_sigmoid(values: Array, labels: Array) -> Array:
    """Return for each sample how much the squared error falls if its value is taken for a logit."""
    values = np.nan_to_num(values.astype(np.float32)).astype(np.float64)
    probabilities = (1 + np.tanh(values / 2)) / 2  # the sigmoid, without an overflow
    return np.asarray((values - labels) ** 2 - (probabilities - labels) ** 2)
