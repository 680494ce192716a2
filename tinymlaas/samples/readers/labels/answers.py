"""Reads the ground truth (classes, values, masks or boxes) and the groups in a file of samples."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers import naming
from tinymlaas.samples.readers.formats.file_formats import (
    Arrays,
    line_of_label,
)
from tinymlaas.samples.readers.formats.subsampling import SubsampledArrays
from tinymlaas.samples.readers.groups import Groups, number_groups, to_names
from tinymlaas.samples.readers.labels.class_labels import (
    Labels,
    NotClassLabels,
    UnknownClasses,
    is_text,
    read_indexed_labels,
    read_labels,
    read_unmatched_labels,
)
from tinymlaas.samples.readers.labels.foreign_labels import (
    find_foreign_labels,
    list_known_classes,
)
from tinymlaas.samples.readers.labels.truth_arrays import read_truth
from tinymlaas.samples.readers.model_tensors import ModelTensors

_MAX_GROUP_BYTES = 256 << 20
_NAMES_BYTES = 4 << 20


def read_answers(
    arrays: Arrays,
    chosen: naming.ArrayRoles,
    tensors: ModelTensors,
    name: str,
    rows: int | None,
    *,
    may_drop: bool,
) -> tuple[Labels | None, str]:
    """Read the correct answers, such as labels, of the first `rows` samples in the file `name`.

    Returns (answers, ""), or (None, why there are none). `chosen` says which array holds them, and
    `tensors` describes the model. Regression targets, masks and boxes are tried first. Otherwise
    `read_class_labels` reads classes, and may raise UsageError.
    """
    feeds = (tensors.camera.feeds,) if tensors.camera else tensors.inputs
    outputs = () if tensors.any_labels else tensors.outputs
    if found := read_truth(arrays, chosen.labels, feeds, outputs, name, rows):
        return Labels(np.zeros(0, np.int64), found[1], truth=found[0]), ""
    return read_class_labels(arrays, chosen, tensors, name, rows, may_drop=may_drop)


def read_class_labels(
    arrays: Arrays,
    chosen: naming.ArrayRoles,
    tensors: ModelTensors,
    name: str,
    rows: int | None = None,
    *,
    may_drop: bool = False,
) -> tuple[Labels | None, str]:
    """Return the labels of the first `rows` samples, or None and the reason why there are none.

    With `may_drop`, a few labels that the model does not know are marked to be left out. `tensors`
    describes the model, and `name` is the file's name for messages.

    Raises:
        UsageError: an array called 'labels' holds none, or the classes belong to another output.
    """
    if chosen.labels is None:
        return None, arrays.unlabelled or chosen.unlabelled
    outputs = tensors.outputs
    first = 0
    whole = arrays.whole if isinstance(arrays, SubsampledArrays) else arrays
    named = chosen.labels.startswith(naming.OF_OUTPUT)
    if named and outputs:
        first = _output_named_by_labels(chosen.labels, outputs, name)
        outputs = outputs[first : first + 1]
    sure = named or chosen.labels == naming.LABELS
    try:
        array = arrays.get(chosen.labels, rows)
        assert array is not None  # noqa: S101 - it was chosen from the names
        theirs = None if is_text(array) else read_class_names(whole, chosen)
        if tensors.any_labels:
            found = read_unmatched_labels(array, theirs)
        else:
            found = _match_classes(array, theirs, outputs, tensors.classes, may_drop=may_drop)
        return replace(found, output=first + found.output), ""
    except NotClassLabels as error:
        if arrays.unlabelled:  # a table's words, for a model that has no names for its classes
            return None, arrays.unlabelled
        problem = f"'{chosen.labels}' {error}"
    except UnknownClasses as error:
        line = line_of_label(whole, error.label)
        problem = f"line {line}: {error}" if line else f"'{chosen.labels}': {error}"
        sure = sure or outputs[0].size > 1  # else perhaps a regression's targets
    if sure and not arrays.unlabelled:  # a table's words cost the accuracy alone
        raise UsageError(f"{name}: {problem}")
    return None, problem


def _match_classes(
    array: Array,
    theirs: Array | None,
    outputs: Sequence[TensorSpec],
    classes: Sequence[str],
    *,
    may_drop: bool,
) -> Labels:
    """Convert the labels in `array` to the model's class numbers; see `read_labels`.

    If the file lists its own class names (`theirs`), the labels are indices into that list. With
    `may_drop`, a few unknown labels are marked instead of refused.
    """
    names = array
    if theirs is not None and array.dtype.kind in "iu" and np.isin(array, range(len(theirs))).all():
        names = theirs[array]
    known = list_known_classes(classes, outputs) if may_drop else ()
    if (foreign := find_foreign_labels(names, known)) is not None:
        # Samples with unknown labels borrow a valid one for now, so that all arrays stay equally
        # long.
        names = to_names(names)
        names = np.where(foreign.mask, names[~foreign.mask][0], names)
        return replace(read_labels(names, outputs, classes), foreign=foreign)
    if theirs is not None:
        return read_indexed_labels(array, theirs, outputs, classes)
    return read_labels(array, outputs, classes)


def read_class_names(arrays: Arrays, chosen: naming.ArrayRoles) -> Array | None:
    """Return the list of class names that a samples file stores for its numeric labels."""
    if chosen.labels is None or naming.CLASS_NAMES not in chosen.rest:
        return None
    try:
        head = arrays.head(naming.CLASS_NAMES)
    except UsageError:  # pickled
        return None
    names = head.dtype.kind in "US" and len(head.shape) == 1 and 0 < head.bytes <= _NAMES_BYTES
    found = arrays.get(naming.CLASS_NAMES) if names else None
    # An array with repeated names holds each sample's label, and not the list of classes.
    return found if found is not None and len(np.unique(found)) == len(found) else None


def _output_named_by_labels(array: str, outputs: Sequence[TensorSpec], name: str) -> int:
    """Return the index of the model output that the name of the label `array` refers to.

    Raises:
        UsageError: the model has no output of that name.
    """
    names = [spec.name for spec in outputs]
    wanted = array.removeprefix(naming.OF_OUTPUT)
    if wanted not in names:
        raise UsageError(
            f"{name}: '{array}' matches no output of the model, which has {naming.name_list(names)}"
        )
    return names.index(wanted)


def read_groups(
    arrays: Arrays, array: str, total: int, count: int, names: tuple[str, ...] = ()
) -> Groups | None:
    """Read a samples file's array of group ids, which say who or what each sample was taken from.

    `array` is its name. Its first `count` entries are returned, numbered as by `number_groups`. If
    `names` is given, the entries are indices into `names` already. The result is None if the array
    is unreadable or too large, or does not have exactly `total` numbers or strings.
    """
    try:
        head = arrays.head(array)
    except UsageError:  # pickled
        return None
    fits = (
        head.shape[:1] == (total,) and prod(head.shape[1:]) == 1 and head.bytes <= _MAX_GROUP_BYTES
    )
    if not fits or head.dtype.kind not in "biufUS":
        return None
    values = np.asarray(arrays.get(array, count)).reshape(-1)
    return Groups(values, names) if names else number_groups(values)
