"""Reads the ground truth (classes, values, masks or boxes) and the groups in a file of samples."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import join_names
from tinymlaas.data.evaluate.event_classes import is_background_name
from tinymlaas.data.samples import naming
from tinymlaas.data.samples.formats.file_formats import Arrays, line_of_label
from tinymlaas.data.samples.formats.subsampling import SubsampledArrays
from tinymlaas.data.samples.groups import Groups, number_groups, to_names
from tinymlaas.data.samples.labels.class_labels import (
    Labels,
    NotClassLabels,
    UnknownClasses,
    is_text,
    read_indexed_labels,
    read_labels,
    read_unmatched_labels,
)
from tinymlaas.data.samples.labels.foreign_labels import (
    ForeignLabels,
    find_foreign_labels,
    list_known_classes,
    refuse_foreign_labels,
)
from tinymlaas.data.samples.labels.normal_class import to_detector_classes
from tinymlaas.data.samples.labels.truth_arrays import read_truth, read_values
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.models.arrays import Array

_MAX_GROUP_BYTES = 256 << 20
_NAMES_BYTES = 4 << 20


def read_answers(
    arrays: Arrays,
    roles: naming.ArrayRoles,
    tensors: ModelTensors,
    name: str,
    rows: int | None,
    *,
    may_drop: bool,
    is_stream: bool,
) -> tuple[Labels | None, str]:
    """Read the correct answers, such as labels, of the first `rows` samples in the file `name`.

    Returns (answers, ""), or (None, why there are none). `roles` says which array holds them, and
    `tensors` describes the model. Regression targets, masks and boxes are tried first. Otherwise
    `read_class_labels` reads classes, and may raise UsageError.
    """
    if tensors.sensor and tensors.sensor.ignores_labels:
        return None, ""
    # Masks and boxes refer to the network's input, which with a camera is not the module's.
    feeds = (tensors.camera.feeds,) if tensors.camera else tensors.inputs
    # With `any_labels`, the labels are not matched to the model's outputs.
    outputs = () if tensors.any_labels else tensors.outputs
    if tensors.predicts_values and (truth := read_values(arrays, roles.labels, outputs, rows)):
        return Labels(np.zeros(0, np.int64), 0, truth=truth), ""
    if truth_and_output := read_truth(arrays, roles.labels, feeds, outputs, name, rows):
        return Labels(np.zeros(0, np.int64), truth_and_output[1], truth=truth_and_output[0]), ""
    return read_class_labels(
        arrays, roles, tensors, name, rows, may_drop=may_drop, is_stream=is_stream
    )


def read_class_labels(
    arrays: Arrays,
    roles: naming.ArrayRoles,
    tensors: ModelTensors,
    name: str,
    rows: int | None = None,
    *,
    may_drop: bool = False,
    is_stream: bool = False,
) -> tuple[Labels | None, str]:
    """Return the labels of the first `rows` samples, or None and the reason why there are none.

    With `may_drop`, labels that the model does not know may be marked to be left out; see
    `settle_foreign_labels`. `tensors` describes the model, and `name` is the file's name.

    Raises:
        UsageError: an array called 'labels' holds none, the classes belong to another output, or
            a test has some that the model lacks.
    """
    if roles.labels is None:
        return None, arrays.unlabelled or roles.unlabelled
    outputs = tensors.outputs
    first_output = 0
    all_arrays = arrays.whole if isinstance(arrays, SubsampledArrays) else arrays
    # An array called "labels:NAME" is for the output NAME alone.
    names_output = roles.labels.startswith(naming.OF_OUTPUT)
    if names_output and outputs:
        first_output = _output_named_by_labels(roles.labels, outputs, name)
        outputs = outputs[first_output : first_output + 1]
    is_surely_labels = names_output or roles.labels == naming.LABELS
    try:
        array = arrays.get(roles.labels, rows)
        assert array is not None  # noqa: S101 - it was chosen from the names
        file_classes = None if is_text(array) else read_class_names(all_arrays, roles)
        if tensors.any_labels:
            return replace(read_unmatched_labels(array, file_classes), output=first_output), ""
        names, known_classes = _spell_labels(array, file_classes, outputs, tensors)
        remark = ""
        if tensors.normal_class and (
            renamed := to_detector_classes(names, tensors.normal_class, name)
        ):
            array, remark = renamed
            names = array
            file_classes = None
        foreign = settle_foreign_labels(
            names,
            known_classes,
            tensors,
            lambda label: _locate_label(all_arrays, label, name),
            is_stream=is_stream,
        )
        if foreign is not None and may_drop:
            # Samples with unknown labels borrow a valid one for now, so that all arrays stay
            # equally long.
            valid = to_names(names) if file_classes is not None else array.reshape(-1)
            valid = np.where(foreign.mask, valid[~foreign.mask][0], valid)
            labels = replace(read_labels(valid, outputs, tensors.classes), foreign=foreign)
        elif file_classes is not None:
            labels = read_indexed_labels(array, file_classes, outputs, tensors.classes)
        else:
            labels = read_labels(array, outputs, tensors.classes)
        output = first_output + labels.output
        return replace(labels, output=output, remark=remark or labels.remark), ""
    except NotClassLabels as error:
        if arrays.unlabelled:  # a table's words, for a model that has no names for its classes
            return None, arrays.unlabelled
        problem = f"'{roles.labels}' {error}"
    except UnknownClasses as error:
        line = line_of_label(all_arrays, error.label)
        problem = f"line {line}: {error}" if line else f"'{roles.labels}': {error}"
        # For an output of one element, the array may hold a regression's targets.
        is_surely_labels = is_surely_labels or outputs[0].size > 1
    # If a table's text labels do not match, its samples are still used, without an accuracy.
    if is_surely_labels and not arrays.unlabelled:
        raise UsageError(f"{name}: {problem}")
    return None, problem


def _spell_labels(
    array: Array, file_classes: Array | None, outputs: Sequence[TensorSpec], tensors: ModelTensors
) -> tuple[Array, Sequence[str]]:
    """Return the labels in `array` as text, and the model's classes in the same terms.

    If the file lists its own class names (`file_classes`), the labels are indices into that list.
    """
    known_classes = list_known_classes(tensors.classes, outputs)
    are_integers = array.dtype.kind in "iu"
    if file_classes is not None:
        are_indices = are_integers and np.isin(array, range(len(file_classes))).all()
        return file_classes[array] if are_indices else array, known_classes
    # For any other model, numbers may be values to predict.
    has_scores = len(outputs) == 1 and outputs[0].size > 1
    if has_scores and array.ndim == 1 and array.dtype.kind in "iuf" and is_whole(array):
        positions = list_known_classes((), outputs)
        if np.isin(array, range(len(positions))).all():
            return array, positions
        numeric_names = [name for name in known_classes if name.removeprefix("-").isdecimal()]
        return to_names(array), numeric_names or positions
    return array, known_classes


def settle_foreign_labels(
    labels: Array,
    known_classes: Sequence[str],
    tensors: ModelTensors,
    locate: Callable[[str], str],
    *,
    is_stream: bool,
) -> ForeignLabels | None:
    """Return those of the `labels` that are to be left out, since the model lacks their classes.

    Samples that give no figure, as for calibration, lose only a few strays. `locate` returns the
    place of a label, for the message.

    Raises:
        UsageError: the samples are a test, which needs all its classes.
    """
    if (foreign := find_foreign_labels(labels, known_classes)) is None:
        return None
    if tensors.needs_all_classes:
        # The training of a stream merges its background into one class.
        names = [
            name
            for name in foreign.names
            if not (is_stream and (is_background_name(name) or name in tensors.background))
        ]
        refuse_foreign_labels(names, known_classes, locate(foreign.names[-1]))
    return foreign if foreign.are_few or tensors.is_test or tensors.leaves_out_classes else None


def _locate_label(arrays: Arrays, label: str, name: str) -> str:
    """Return the `name` of a file, and for a table the first line that has this `label`."""
    line = line_of_label(arrays, label)
    return f"{name}: line {line}" if line else name


def read_class_names(arrays: Arrays, roles: naming.ArrayRoles) -> Array | None:
    """Return the list of class names that a samples file stores for its numeric labels."""
    if roles.labels is None or naming.CLASS_NAMES not in roles.rest:
        return None
    try:
        head = arrays.head(naming.CLASS_NAMES)
    except UsageError:  # pickled
        return None
    is_name_list = (
        head.dtype.kind in "US" and len(head.shape) == 1 and 0 < head.bytes <= _NAMES_BYTES
    )
    class_names = arrays.get(naming.CLASS_NAMES) if is_name_list else None
    # An array with repeated names holds each sample's label, and not the list of classes.
    return (
        class_names
        if class_names is not None and len(np.unique(class_names)) == len(class_names)
        else None
    )


def _output_named_by_labels(array: str, outputs: Sequence[TensorSpec], name: str) -> int:
    """Return the index of the model output that the name of the label `array` refers to.

    Raises:
        UsageError: the model has no output of that name.
    """
    names = [spec.name for spec in outputs]
    output_name = array.removeprefix(naming.OF_OUTPUT)
    if output_name not in names:
        raise UsageError(
            f"{name}: '{array}' matches no output of the model, which has {join_names(names)}. "
            "Rename the array"
        )
    return names.index(output_name)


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
