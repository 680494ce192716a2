"""Assigns the arrays of a file to the model's inputs and the labels."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec, name_by_position
from tinymlaas.contract.text import join_names

LABELS = "labels"
OF_OUTPUT = "labels:"
"""The prefix of an array that holds the labels for one output, as in ``labels:NAME``."""
CLASS_NAMES = "classes"
"""The array with the names that the numbers in the labels stand for."""
GROUPS = "groups"
"""The array with the person, machine or recording of each sample."""
PERSON_WORDS = (
    "subject|subj|user|person|individual|participant|patient|proband|volunteer|speaker|wearer"
)
"""The pattern of the words for a person in a heading or a path, in lower case."""
SUBJECT_HEADING = f"(?:{PERSON_WORDS}|machine)(?:id|name|no|nr|num|number)?"
"""The pattern of a heading of people or machines, in lower case and without spaces."""
RESOLUTION = "resolution"
"""The array with the real value of an integer's step."""
FILES = "files"
"""The array with the file of each sample, which is only there for people."""
BOXES = "boxes"
"""The array with the true boxes of each sample; see `evaluate.truth`."""
IN_PIXELS = "boxes_in_pixels"
"""The array that marks the boxes of packed pictures as pixels, and not as shares of a picture."""
MASK_PICTURES = "mask_pictures"
"""The array with the masks of pictures: packed, the bytes of their PNG files."""
MASK_SIZES = "mask_sizes"
# The arrays that hold answers other than classes.
_TRUTH = (BOXES, MASK_PICTURES, "masks", "mask")
# The array that feeds a model's only input, whatever that input is called.
ANONYMOUS = "x"
PICTURES = "picture_files"
"""The array with the bytes of PNG and JPEG files, one after another."""
LOGS = "log_files"
"""The array with the bytes of sensors' logs, one after another."""
NOTES = "folder_notes"
"""The array with remarks on how the files of a packed folder were chosen and labelled."""
OMISSIONS = "folder_omissions"
"""The array with a packed folder's `LeftOut`, as JSON."""
CHANNELS = "wav_channels"
"""The array with the most channels that were averaged in a packed folder, but for stereo sound."""
FOLDERS_NAME_CLASSES = "folders name its classes: compile with --labels, in the model's order"
# The usual names of an array of samples, and of an array of labels.
_DATA = ("x", "x_test", "x_train", "x_val", "x_valid", "data", "arr_0")
_CLASSES = (
    *(LABELS, "label", "target", "targets", "class"),
    *("y", "y_test", "y_train", "y_val", "y_valid", "y_true"),
)
_QUANTISED = ("quantised", "quantized")


@dataclass(frozen=True)
class ArrayRoles:
    """Which arrays of a samples file are model inputs, which has labels, and which are unused.

    `unlabelled` says why there are no labels; it is "" if there are, or if no array could hold
    them.
    """

    inputs: tuple[str, ...]
    labels: str | None
    rest: tuple[str, ...]
    unlabelled: str = ""
    groups: str | None = None


def is_label(name: str) -> bool:
    """Return whether an array or column of this name holds classes."""
    return name.strip().casefold() in _CLASSES or name.startswith(OF_OUTPUT)


def find_quantised_flag(names: Sequence[str]) -> str | None:
    """Return the name of the array that flags a file's samples as already quantised, if any."""
    return next((name for name in names if name.casefold() in _QUANTISED), None)


def savez_hint(specs: Sequence[TensorSpec] = ()) -> str:
    """Return an example ``np.savez`` call that writes a valid samples file, for messages."""
    if len(specs) < 2:
        return 'np.savez("samples.npz", x=samples, labels=classes)'
    arrays = ", ".join(f'"{spec.name}": samples_{i}' for i, spec in enumerate(specs))
    return f'np.savez("samples.npz", **{{{arrays}}}, labels=classes)'


def assign_roles(
    names: Sequence[str], specs: Sequence[TensorSpec], fits: Callable[[str], bool], file: str
) -> ArrayRoles:
    """Decide which arrays of a samples file feed the model's inputs, and which has the labels.

    `fits` says whether an array has the right shape for a model with a single input.

    Raises:
        UsageError: an input has no array, or more than one.
    """
    names = [name for name in names if name.casefold() not in _QUANTISED]
    input_stems = {_stem(spec.name) for spec in specs}
    groups = GROUPS if GROUPS in names and GROUPS not in input_stems and len(names) > 1 else None
    names = [name for name in names if name != groups]
    inputs = tuple(_find_input_array(names, spec, specs, fits, file) for spec in specs)
    non_inputs = [name for name in names if name not in inputs]
    labels, reason = _find_label_array(non_inputs, names, inputs)
    rest = tuple(name for name in non_inputs if name != labels)
    unused_names = [name for name in rest if name != FILES]
    if labels is None and unused_names and not reason:
        reason = f"it has no array '{LABELS}' (but {join_names(unused_names)})"
    return ArrayRoles(inputs, labels, rest, reason, groups)


def has_array(names: Sequence[str], spec: TensorSpec) -> bool:
    """Return whether one of the arrays `names` is named after the input `spec`."""
    return _stem(spec.name) in map(_stem, names)


def _find_input_array(
    names: Sequence[str],
    spec: TensorSpec,
    specs: Sequence[TensorSpec],
    fits: Callable[[str], bool],
    file: str,
) -> str:
    """Return the array for the input `spec`, by ever looser rules; UsageError unless it is one."""
    single = len(specs) == 1
    if spec.name in names:
        return spec.name
    if (by_position := name_by_position(specs.index(spec))) in names:
        return by_position
    if single and ANONYMOUS in names:
        return ANONYMOUS
    input_names = {other_spec.name for other_spec in specs}
    candidates = [
        name for name in names if name not in input_names and _stem(name) == _stem(spec.name)
    ]
    if not candidates and not single:  # PyTorch calls the entry 'imu' of its argument 'batch_imu'
        free = (name for name in names if name not in input_names)
        candidates = [name for name in free if _stem(spec.name).endswith(f"_{_stem(name)}")]
    if not candidates and single:
        candidates = [name for name in names if name.casefold() in _DATA]
    if not candidates and single:
        candidates = [name for name in names if not is_label(name)]
        candidates = (
            [name for name in candidates if fits(name)] if len(candidates) > 1 else candidates
        )
    if len(candidates) == 1:
        return candidates[0]
    if candidates:
        raise UsageError(
            f"{file}: {join_names(candidates)} may all be meant for input '{spec.name}': save one, "
            f'as in np.savez("samples.npz", x={candidates[-1]}, labels=…)'
        )
    array_list = join_names(sorted(set(names) - {LABELS}))
    raise UsageError(
        f"{file}: has no array '{spec.name}' (it has {array_list}); {savez_hint(specs)} makes one"
    )


def _stem(name: str) -> str:
    """Return a tensor's name without the parts that exporters add."""
    name = re.sub(r":\d+$", "", name.casefold().removeprefix("serving_default_"))
    return re.sub(r"\W", "_", name)


def _find_label_array(
    left: Sequence[str], names: Sequence[str], inputs: Sequence[str]
) -> tuple[str | None, str]:
    """Return the name of the array of labels, or None and a reason if that is ambiguous.

    `names` are all arrays of the file, `inputs` those that feed the model, and `left` the others.
    """
    if LABELS in left:
        return LABELS, ""
    candidates = [name for name in left if is_label(name)]
    candidates = [name for name in candidates if name.startswith(OF_OUTPUT)] or candidates
    candidates = candidates or [name for name in left if name in _TRUTH]
    if not candidates and sorted(names) == ["arr_0", "arr_1"] and "arr_1" not in inputs:
        return "arr_1", ""  # from np.savez(file, samples, classes)
    if len(candidates) > 1:  # x_test belongs to y_test
        part = inputs[0].casefold().removeprefix("x") if len(inputs) == 1 else ""
        candidates = [name for name in candidates if name.casefold() == f"y{part}"] or candidates
    if len(candidates) > 1:
        return None, f"{join_names(candidates)} may all be the labels: save them as '{LABELS}'"
    return (candidates[0], "") if candidates else (None, "")
