"""Reads the predicted class from a model's output, and compares it with the labels.

An output tells the class in one of three ways: as a row of scores, as the class's own number, or
as the one probability of class 1.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import to_real_values

UNJUDGED = np.iinfo(np.int64).max
"""The class of a sample whose label is none of the model's, if it is kept to be run."""
# From this probability on, a single score predicts class 1.
_HALF = 0.5
# What exporters and people call an output that holds the class itself.
CLASS_OUTPUT = re.compile(r"label|arg_?max|class(es)?(\b|_)|predict", re.IGNORECASE)


def is_integer_scalar(output: TensorSpec) -> bool:
    """Return whether `output` is one integer that is not quantised."""
    plain = output.quantization is None and not output.dtype.startswith("float")
    return output.size == 1 and plain


def holds_class_number(output: TensorSpec, labels: Array) -> bool:
    """Return whether `output` holds the class's own number. Some exporters cast it to a float."""
    if is_integer_scalar(output):
        return True
    has_class_name = output.size == 1 and CLASS_OUTPUT.search(output.name) is not None
    # "prediction" is also what a regression calls its output.
    return (
        has_class_name
        and "predict" not in output.name.lower()
        and not np.isin(labels, (0, 1)).all()
    )


def accuracy(
    outputs: Sequence[Array],
    labels: Array | None,
    output: TensorSpec | None = None,
    *,
    logit: bool = False,
) -> float | None:
    """Return the share of samples whose output matches the label; None without labels.

    The predicted class is the index of the largest element. An `output` of one element holds the
    class's number, or else predicts 1 from a real value of 0.5 on, or above 0 if it is a `logit`.
    """
    if labels is None:
        return None
    pairs = confusion_counts(outputs, labels, output, logit=logit)
    return sum(count for label, predicted, count in pairs if label == predicted) / len(outputs)


def confusion_counts(
    outputs: Sequence[Array],
    labels: Array | None,
    output: TensorSpec | None,
    *,
    logit: bool = False,
) -> tuple[tuple[int, int, int], ...]:
    """Return label, predicted class and count, for each pair that occurs; see `accuracy`."""
    if labels is None:
        return ()
    pairs = Counter(
        zip(map(int, labels), predictions(outputs, labels, output, logit=logit), strict=True)
    )
    return tuple((*pair, count) for pair, count in sorted(pairs.items()))


def predictions(
    outputs: Sequence[Array], labels: Array, output: TensorSpec | None, *, logit: bool = False
) -> list[int]:
    """Return the predicted class of each sample; see `accuracy`."""
    numbered = output is not None and holds_class_number(output, labels)
    return [_predicted_class(out, output, numbered=numbered, logit=logit) for out in outputs]


def _predicted_class(out: Array, output: TensorSpec | None, *, numbered: bool, logit: bool) -> int:
    """Return one sample's class. With `numbered`, `out` is its number; NaN matches no label."""
    if np.size(out) != 1:
        return int(np.argmax(out))
    real = np.asarray(out if output is None else to_real_values(np.asarray(out), output)).flat[0]
    if not numbered:
        return int(real > 0 if logit else real >= _HALF)
    return round(real.item()) if np.isfinite(real) else np.iinfo(np.int64).min


def class_warning(outputs: Sequence[Array], labels: Array | None, output: TensorSpec) -> str | None:
    """Return a warning if the labels and the model's output seem to use different classes."""
    if labels is None:
        return None
    if not holds_class_number(output, labels):
        return non_probability_warning(outputs, output)
    labelled_classes, predicted, _ = map(
        set, zip(*confusion_counts(outputs, labels, output), strict=True)
    )
    if labelled_classes <= predicted or predicted <= labelled_classes:
        return None
    return (
        f"output '{output.name}' gives class {min(predicted - labelled_classes)}, which no label "
        "has, and "
        f"never {min(labelled_classes - predicted)}: labels must be the model's own class numbers"
    )


def non_probability_warning(outputs: Sequence[Array], output: TensorSpec | None) -> str | None:
    """Return a remark if an output of one element is compared with 0.5 but is no probability."""
    if output is None or output.size != 1 or not outputs:
        return None
    real = [float(to_real_values(np.asarray(out), output).flat[0]) for out in outputs]
    if min(real) >= 0 and max(real) <= 1:
        return None
    return (
        f"output '{output.name}' goes from {min(real):.3g} to {max(real):.3g}, so it is not a "
        "probability. Even so, 0.5 was used as the threshold for class 1. For a logit, give "
        "--meaning logits"
    )
