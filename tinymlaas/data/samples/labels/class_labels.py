"""Reads the class of each sample from any usual form, as the model's output tells it.

An output whose name ends in `INDEX_SUFFIX` holds the position of the class among the model's names.
If the user renamed the classes, `names.own` has the model's names.
"""

from __future__ import annotations

import contextlib
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.evaluate.truth import Truth
from tinymlaas.data.samples.labels.foreign_labels import ForeignLabels
from tinymlaas.data.samples.naming import OF_OUTPUT
from tinymlaas.models.arrays import Array
from tinymlaas.models.class_names import INDEX_SUFFIX, UserClassNames
from tinymlaas.models.predicted_classes import CLASS_OUTPUT, holds_class_number, is_integer_scalar

_INTEGER = re.compile(r"[+-]?[0-9]{1,18}")


class NotClassLabels(Exception):
    """An array of supposed labels holds no class labels. The message says why."""


class UnknownClasses(Exception):
    """The array holds classes that the model's output does not have, such as `label`."""

    def __init__(self, problem: str, label: str | int | None = None) -> None:
        super().__init__(problem)
        self.label = label


@dataclass(frozen=True)
class Labels:
    """The true class of each sample, for comparison with the model output at index `output`.

    `remark` is a note for the user. If `words` is not empty, `classes` are indices into it, and not
    the model's class numbers. With a `truth` of another form, there are no `classes`. The samples
    with `foreign` labels are to be left out.
    """

    classes: Array
    output: int = 0
    remark: str = ""
    words: tuple[str, ...] = ()
    truth: Truth | None = None
    foreign: ForeignLabels | None = None


def read_labels(array: Array, outputs: Sequence[TensorSpec], names: Sequence[str] = ()) -> Labels:
    """Return the classes in `array`, and which of `outputs` they are for.

    Accepts whole numbers of any type, also in a column; bools; rows with a single 1 at the index of
    the class; and the `names` that the model has for its classes. Without `outputs` only numbers
    are accepted, and only their form is checked.

    Raises:
        NotClassLabels: it holds anything else.
        UnknownClasses: no output has all of the classes.
    """
    if not outputs:
        return Labels(_to_class_numbers(array)[0])
    if isinstance(names, UserClassNames) and names.own:
        # Numbers could be positions as well as the model's own classes, so these come first.
        first, second = (tuple(names), names.own) if is_text(array) else (names.own, tuple(names))
        for candidates in (first, second):
            with contextlib.suppress(NotClassLabels, UnknownClasses):
                return read_labels(array, outputs, candidates)
    # Try every output, and take the likeliest of those that the labels fit.
    fitting = []
    problems = []
    # Two names are those of a single score only if no output has a score for each.
    is_binary = len(names) == 2 and not any(
        x.size == 2 or x.name.endswith(INDEX_SUFFIX) for x in outputs
    )
    for number, output in enumerate(outputs):
        try:
            fitting.append(Labels(_labels_for_output(array, output, names, is_binary), number))
        except (NotClassLabels, UnknownClasses) as error:
            problems.append(error)
    if not fitting:
        raise next(
            (problem for problem in problems if isinstance(problem, UnknownClasses)), problems[0]
        )
    best = min(fitting, key=lambda labels: _rank_output(labels, outputs[labels.output]))
    if len(outputs) == 1 or _rank_output(best, outputs[best.output]) == 0:
        return best
    remark = f"the labels are compared with output '{outputs[best.output].name}'"
    if len(fitting) > 1:
        remark += f"; for another, save them as '{OF_OUTPUT}NAME'"
    return Labels(best.classes, best.output, remark)


def read_indexed_labels(
    array: Array, file_classes: Array, outputs: Sequence[TensorSpec], names: Sequence[str]
) -> Labels:
    """Read labels that are indices into `file_classes`, the file's own list of class names.

    If the model's `names` include all that occur, the labels are matched by name. Otherwise the
    numbers are taken for the model's class numbers, with a remark.

    Raises:
        NotClassLabels: see `read_labels`.
        UnknownClasses: also if the model has only some of the names, and at other indices.
    """
    numbers = _to_class_numbers(array)[0]
    file_names = [str(name) for name in _flatten_labels(file_classes)]
    used = np.unique(numbers).tolist()
    if not outputs or not used or used[0] < 0 or used[-1] >= len(file_names):
        return read_labels(array, outputs, names)
    # Find the model's index of each of the file's names, or -1. An exact match wins.
    model_names = names.own if isinstance(names, UserClassNames) else ()
    index_of_name = {
        _clean(name).casefold(): index
        for class_list in (model_names, names)
        for index, name in enumerate(class_list)
    }
    index_of_name |= {name: index for index, name in enumerate(names)}
    model_indices = np.array(
        [
            index_of_name.get(name, index_of_name.get(_clean(name).casefold(), -1))
            for name in file_names
        ]
    )
    if (model_indices[used] >= 0).all():
        with contextlib.suppress(NotClassLabels):  # an output of one element takes no names
            return read_labels(np.array(names)[model_indices[numbers]], outputs, names)
        return read_labels(model_indices[numbers], outputs, names)
    # Only some names are known. The numbers can be trusted only if those agree with the model's.
    if any(model_indices[number] not in (-1, number) for number in used):
        _class_name_indices(np.array(file_names)[used][model_indices[used] < 0], names)  # raises
    labels = read_labels(array, outputs, names)
    class_list = join_names([name[:40] for name in file_names])
    order = f"the file numbers its classes in the order {class_list}"
    remark = (
        f"{order}; if the model has another order, list its classes in that order with --labels"
    )
    return replace(labels, remark="; ".join(filter(None, (labels.remark, remark))))


def read_unmatched_labels(array: Array, file_classes: Array | None) -> Labels:
    """Return the labels as the file has them, without matching them to a model's classes.

    The result's `words` are the distinct labels, and its `classes` are indices into them. Numbers
    are replaced by their names if `file_classes`, the file's own class names, covers them all.

    Raises:
        NotClassLabels: the labels are neither words nor whole numbers.
    """
    column = _flatten_labels(array) if is_text(array) else _to_class_numbers(array)[0]
    distinct, indices = np.unique(column, return_inverse=True)
    if file_classes is not None and np.isin(distinct, range(len(file_classes))).all():
        distinct = _flatten_labels(file_classes)[distinct]
    return Labels(indices, words=tuple(map(str, distinct.tolist())))


def _rank_output(labels: Labels, output: TensorSpec) -> int:
    """Rank how likely a model output is the one that the labels are for; 0 is the best.

    An explicit class output has rank 0, and scores for exactly these classes have rank 1.
    """
    if is_integer_scalar(output):
        # An integer that is not named like a class ranks 1 as the first output, and otherwise last.
        return 0 if CLASS_OUTPUT.search(output.name) else 1 if labels.output == 0 else 3
    return 1 if len(np.unique(labels.classes)) == max(output.size, 2) else 2


def _labels_for_output(
    array: Array, output: TensorSpec, names: Sequence[str], is_binary: bool
) -> Array:
    """Convert labels to what the model `output` uses: score indices, or its class numbers.

    `is_binary` says that the two `names` may be the classes of a single score.
    """
    if output.name.endswith(INDEX_SUFFIX) and len(names) > 1:  # as with a score for each name
        output = output.model_copy(update={"shape": (len(names),)})
    is_numbered = is_integer_scalar(output) and all(map(_INTEGER.fullmatch, names))
    has_score_per_name = len(names) == output.size > 1 or (
        is_binary and output.size == 1 and not is_numbered
    )
    if is_text(array):
        texts = _flatten_labels(array)
        # Text is matched by name. Failing that, text that spells integers is read as numbers.
        if has_score_per_name and (output.size > 1 or not np.isin(texts, ("0", "1")).all()):
            return _class_name_indices(texts, names)
        if all(map(_INTEGER.fullmatch, np.unique(texts))):
            array = texts.astype(np.int64)
    labels, width = _to_class_numbers(array)
    numeric_names = [int(name) for name in names if _INTEGER.fullmatch(name)]
    numeric_names = numeric_names if len(numeric_names) == len(names) else []
    # If all names are numbers, such as 3, 5 and 8, an output with a class holds these numbers, and
    # an output with scores is indexed by their positions.
    if holds_class_number(output, labels):
        if width > 1 and numeric_names:
            _check_one_hot_width(width, len(numeric_names))
            return np.array(numeric_names)[labels]
        if numeric_names:  # the call only checks that each label is one of them
            _class_name_indices(labels.astype(str), [*map(str, numeric_names)])
        return labels
    if width > 1 and output.size > 1:
        _check_one_hot_width(width, output.size)
    elif has_score_per_name and numeric_names and np.isin(labels, numeric_names).all():
        return _class_name_indices(labels.astype(str), [*map(str, numeric_names)])
    _check_classes_in_range(labels, output)
    return labels


def is_text(array: Array) -> bool:
    """Return whether an array of labels has one string for each sample."""
    return array.dtype.kind in "US" and array.ndim > 0 and prod(array.shape[1:]) == 1


def _flatten_labels(array: Array) -> Array:
    flat = array.reshape(-1)
    return np.char.decode(flat, "utf-8", "replace") if flat.dtype.kind == "S" else flat


def _class_name_indices(texts: Array, names: Sequence[str]) -> Array:
    """Return the index of each text label among the model's class `names`."""
    distinct_texts, inverse = np.unique(texts, return_inverse=True)
    # A table's cells are read without surrounding space, and with plain forms of characters.
    index_of_name = {_clean(name): index for index, name in enumerate(names)}
    folded = {name.casefold(): index for name, index in index_of_name.items()}
    if len(folded) == len(index_of_name):  # else case tells classes apart, as with letters
        index_of_name |= {
            text: folded[key]
            for text in map(str, distinct_texts)
            if (key := _clean(text).casefold()) in folded
        }
    index_of_name |= {name: index for index, name in enumerate(names)}
    indices = [
        index_of_name.get(text, index_of_name.get(_clean(text)))
        for text in map(str, distinct_texts)
    ]
    if None in indices:
        class_list = join_names([repr(name[:40]) for name in names])
        unknown = str(distinct_texts[indices.index(None)])
        problem = f"label {unknown[:40]!r} is not one of the model's classes: {class_list}"
        if len(distinct_texts) > 1:
            labels = join_names([repr(str(text)[:40]) for text in distinct_texts])
            problem += f"; the samples have the labels {labels}"
        raise UnknownClasses(problem, unknown)
    uses = Counter(names)
    if shared := [names[n] for n in indices if n is not None and uses[names[n]] > 1]:
        raise UnknownClasses(
            f"label {shared[0][:40]!r} is the name of {uses[shared[0]]} classes: give each class "
            "its own name, or label the samples with numbers"
        )
    return np.array(indices, np.int64)[inverse]


def _clean(text: str) -> str:
    return unicodedata.normalize("NFKC", text).strip()


def _to_class_numbers(array: Array) -> tuple[Array, int]:
    """Return labels as class numbers, and their row length, which is above 1 for one-hot."""
    problem = f"must hold one integer per sample, not {array.dtype} of shape {array.shape}"
    if array.dtype.kind in "USO":
        raise NotClassLabels(
            f"{problem}: number the names from 0, in the order of the model's output, or list "
            "them in that order with --labels"
        )
    if array.ndim == 0 or array.dtype.kind not in "biuf":
        raise NotClassLabels(problem)
    if array.dtype.kind == "f" and not np.isfinite(array).all():
        raise NotClassLabels(f"{problem} with NaN or infinity")
    flat = array.reshape(len(array), prod(array.shape[1:]))
    if flat.shape[1] == 1:
        integers = flat[:, 0].astype(np.int64)
        if (wrong := flat[:, 0][integers != flat[:, 0]]).size:
            raise NotClassLabels(f"{problem} with {wrong[0]}")
        return integers, 1
    if not ((flat == 0) | (flat == 1)).all() or (flat.sum(axis=1) != 1).any():
        raise NotClassLabels(
            f"{problem}: np.argmax(…, axis=1) turns probabilities into labels; true values, "
            "masks and boxes must match the shape of an output"
        )
    return np.asarray(np.argmax(flat, axis=1), np.int64), flat.shape[1]


def _check_one_hot_width(width: int, count: int) -> None:
    if width != count:
        raise UnknownClasses(
            f"marks one of {width} classes, the output has {count}: each one-hot label needs one "
            "column for each class of the model"
        )


def _check_classes_in_range(classes: Array, output: TensorSpec) -> None:
    """Refuse a class that the output does not have; an output of one element has two classes."""
    count = max(output.size, 2)
    wrong = classes[(classes < 0) | (classes >= count)]
    if not wrong.size:
        return
    problem = f"label {wrong[0]} is not a class of output '{output.name}', which has {output.size}"
    if output.size == 1:
        raise UnknownClasses(f"{problem} element: its classes are 0 and 1", int(wrong[0]))
    from_one = classes.min() == 1 and classes.max() == count
    hint = "; here they count from 1: save labels - 1" if from_one else ""
    raise UnknownClasses(f"{problem} elements: classes count from 0{hint}", int(wrong[0]))
