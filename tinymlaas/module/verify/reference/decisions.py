"""Reads a model's outputs as decisions: which class wins, or whether a detector fires.

A detector has one score, and so two classes: 0 is quiet, and 1 has fired.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.models.classes import find_classification_output
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.coverage import MAX_WATCHED_CLASSES
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import is_discrete

SOFTMAX = ("SOFTMAX", "Softmax", "LOG_SOFTMAX", "LogSoftmax")
SIGMOID = ("LOGISTIC", "Sigmoid")
_MIN_CLEAR_MARGIN = 0.125  # how far from 0.5 a single score must be to decide clearly
_SUM_ERROR = 0.02  # by which the sum of probabilities may differ from 1, apart from quantisation


def dequantise(values: Array, spec: TensorSpec) -> Array:
    """Return the real numbers that `values` of a tensor stand for."""
    real = values.astype(np.float64)
    parameters = spec.quantization
    return real if parameters is None else (real - parameters.zero_point) * parameters.scale


def guess_scores_output(summary: ModelSummary) -> int:
    """Return the index of the model's first output with more than one element, or else 0."""
    return max(range(len(summary.outputs)), key=lambda n: summary.outputs[n].size > 1)


def classify(scores: Array, spec: TensorSpec) -> Array:
    """Return the class of each sample in `scores`; for one score, whether it exceeds 0.5."""
    rows = scores.reshape(len(scores), -1)
    if spec.size > 1:
        return np.asarray(rows.argmax(axis=1))
    return (rows[:, 0] if is_discrete(spec) else dequantise(rows[:, 0], spec) > 0.5).astype(int)


def wins_clearly(scores: Array, spec: TensorSpec) -> bool:
    """Return whether one sample's best class leads by so much that rounding cannot change it.

    The lead must exceed a quarter of the scores' range. A single score must be well away from 0.5.
    """
    real = np.sort(dequantise(scores.ravel(), spec))
    if spec.size < 2:
        return is_discrete(spec) or bool((np.abs(real - 0.5) > _MIN_CLEAR_MARGIN).all())
    return bool(real[-1] - real[-2] > 2 * _MIN_CLEAR_MARGIN * (real[-1] - real[0]))


def is_saturated(scores: Array) -> bool:
    """Return whether any score is at its integer type's maximum. Always True for floats."""
    return scores.dtype.kind not in "iu" or bool(scores.max() == np.iinfo(scores.dtype).max)


def find_decision_output(
    summary: ModelSummary, outputs: Sequence[Array], class_count: int = 0
) -> int | None:
    """Return the index of the output with the class scores or a single yes/no score, or None.

    An output qualifies if it is a probability in all `outputs`, or if its size equals
    `class_count`, the number of class names. Tree models give None: their test inputs are chosen to
    cover leaves.
    """
    if summary.trees is not None or not any(spec.size for spec in summary.inputs):
        return None
    number = find_classification_output(summary, class_count) if class_count else None
    if number is not None and summary.outputs[number].size == class_count > 1:
        return number
    number = guess_scores_output(summary)
    spec = summary.outputs[number]
    operators = {use.name for use in summary.operators}
    if not spec.size or is_discrete(spec) or spec.size != max(spec.shape, default=1):
        return None
    rows = dequantise(outputs[number], spec).reshape(-1, spec.size)
    if not ((rows >= 0) & (rows <= 1)).all():
        return None
    if spec.size == 1:
        return None if operators.isdisjoint(SIGMOID) else number
    error = _SUM_ERROR + (spec.size * spec.quantization.scale if spec.quantization else 0)
    normalised = (np.abs(rows.sum(axis=1) - 1) <= error).all()
    return number if normalised and not operators.isdisjoint(SOFTMAX) else None


def find_unseen_classes(scores: Array, spec: TensorSpec) -> list[int]:
    """Return the classes that win in no sample of `scores`."""
    winners = set(classify(scores, spec).tolist())
    return [n for n in range(min(max(spec.size, 2), MAX_WATCHED_CLASSES)) if n not in winners]
