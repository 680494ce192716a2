"""Reads the class of each sample from any usual form, and computes the accuracy of outputs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.workers.verify.quantising import dequantised

Array = NDArray[Any]

_HALF = 0.5


class NoClasses(Exception):
    """The array holds no classes; the text says why and, if possible, what to do."""


class OtherClasses(Exception):
    """The array holds classes that the model's output does not have."""


def classes(array: Array, output: TensorSpec | None) -> Array:
    """Return one class for each sample, counted from 0.

    Accepts whole numbers of any type, also in a column; bools; and rows with a single 1 at the
    place of the class. `output` gives the number of classes, if known.

    Raises:
        NoClasses: it holds anything else.
        OtherClasses: the output does not have one of the classes.
    """
    found = _counted(array, None if output is None else output.size)
    if output is not None:
        _check(found, output)
    return found


def _counted(array: Array, count: int | None) -> Array:
    problem = f"must hold one integer a sample, not {array.dtype} of shape {array.shape}"
    if array.dtype.kind in "USO":
        raise NoClasses(f"{problem}: number the names from 0, in the order of the model's output")
    if array.ndim == 0 or array.dtype.kind not in "biuf":
        raise NoClasses(problem)
    if array.dtype.kind == "f" and not np.isfinite(array).all():
        raise NoClasses(f"{problem} with NaN or infinity")
    flat = array.reshape(len(array), prod(array.shape[1:]))
    if flat.shape[1] == 1:
        whole = flat[:, 0].astype(np.int64)
        if (wrong := flat[:, 0][whole != flat[:, 0]]).size:
            raise NoClasses(f"{problem} with {wrong[0]}")
        return whole
    if not ((flat == 0) | (flat == 1)).all() or (flat.sum(axis=1) != 1).any():
        raise NoClasses(f"{problem}: np.argmax(…, axis=1) makes one of probabilities")
    if count not in (None, 1, flat.shape[1]):
        raise OtherClasses(f"marks one of {flat.shape[1]} classes, the output has {count}")
    return np.asarray(np.argmax(flat, axis=1), np.int64)


def _check(found: Array, output: TensorSpec) -> None:
    """Refuse a class that the output does not have; an output of one element has two classes."""
    count = max(output.size, 2)
    wrong = found[(found < 0) | (found >= count)]
    if not wrong.size:
        return
    problem = f"label {wrong[0]} is no class of output '{output.name}', which has {output.size}"
    if output.size == 1:
        raise OtherClasses(f"{problem} element: its classes are 0 and 1")
    from_one = found.min() == 1 and found.max() == count
    hint = "; here they count from 1: save labels - 1" if from_one else ""
    raise OtherClasses(f"{problem} elements: classes count from 0{hint}")


def accuracy(
    outputs: Sequence[Array], labels: Array | None, output: TensorSpec | None = None
) -> float | None:
    """Return the share of samples whose output matches the label; None without labels.

    The predicted class is the index of the largest element. An output of one element predicts 1
    from a real value of 0.5 on; `output` has its quantisation.
    """
    if labels is None:
        return None
    right = sum(
        _predicted(out, output) == int(label) for out, label in zip(outputs, labels, strict=True)
    )
    return right / len(outputs)


def confusion(
    outputs: Sequence[Array], labels: Array | None, output: TensorSpec | None
) -> tuple[tuple[int, int, int], ...]:
    """Return label, predicted class and count, for each pair that occurs; see `accuracy`."""
    if labels is None:
        return ()
    pairs = Counter(
        zip(map(int, labels), (_predicted(out, output) for out in outputs), strict=True)
    )
    return tuple((*pair, count) for pair, count in sorted(pairs.items()))


def _predicted(out: Array, output: TensorSpec | None) -> int:
    if np.size(out) != 1:
        return int(np.argmax(out))
    real = out if output is None else dequantised(np.asarray(out), output)
    return int(np.asarray(real).flat[0] >= _HALF)


def no_probability(outputs: Sequence[Array], output: TensorSpec | None) -> str | None:
    """Return a remark if an output of one element is compared with 0.5 but is no probability."""
    if output is None or output.size != 1 or not outputs:
        return None
    real = [float(dequantised(np.asarray(out), output).flat[0]) for out in outputs]
    if min(real) >= 0 and max(real) <= 1:
        return None
    return (
        f"output '{output.name}' goes from {min(real):.3g} to {max(real):.3g}, so it is no "
        "probability, and class 1 was taken to begin at 0.5: end a model of logits with a sigmoid"
    )
