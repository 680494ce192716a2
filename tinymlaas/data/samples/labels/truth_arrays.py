"""Reads ground truth that is more than one class for each sample.

Values are a regression's targets. Marks are a yes or no for each element of an output. Masks have
a class for each pixel. Boxes locate the objects in a picture.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import sizes_by_layout
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.truth import NO_BOX, Truth, TruthKind
from tinymlaas.data.samples.formats.file_formats import Arrays
from tinymlaas.data.samples.naming import BOXES, LABELS, MASK_PICTURES, OF_OUTPUT
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.models.arrays import Array

_BOX = 5  # class, centre x, centre y, width, height
# Coordinates are shares of the picture, and may overhang it a little. Larger ones are pixels.
_MAX_OVERHANG = 1.5  # of the frame
_NOT_JUDGED = (255, -1, -100)  # as Pascal VOC, Keras and PyTorch mark such pixels
# An array that is named like labels is taken for classes if it has up to this many distinct
# numbers.
_MAX_CLASSES_BY_MISTAKE = 20
# Names of arrays, and words in the names of outputs, that suggest classes.
_OF_CLASSES = (LABELS, "label", "class")
_CLASS_OUTPUTS = ("label", "argmax", "arg_max", "class")


def may_hold_truth(arrays: Arrays, array: str | None) -> bool:
    """Return whether `array` has numbers that only a model can tell from unusable labels."""
    if array is None:
        return False
    head = arrays.head(array)
    if array == MASK_PICTURES:
        return True
    several = head.dtype.kind in "biu" and prod(head.shape[1:]) > 1
    return bool(head.shape) and (head.dtype.kind == "f" or several)


def read_truth(
    arrays: Arrays,
    array: str | None,
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
    file: str,
    rows: int | None,
) -> tuple[Truth, int] | None:
    """Return the truth in the first `rows` of `array`, and the number of the output that it is for.

    Returns None if it has one class for each sample, or suits no output.

    Raises:
        UsageError: its boxes are not in the form that is read.
    """
    values = None if array is None or not outputs else arrays.get(array, rows)
    if array is None or values is None or values.dtype.kind not in "biuf" or not values.size:
        return None
    if not values.ndim or not np.isfinite(values).all():
        return None
    if array == BOXES:
        # Prefer an output that is a list of four coordinates each; among those, take the largest.
        coordinate_outputs = [
            index for index, output in enumerate(outputs) if _BOX - 1 in _squeeze(output.shape)[-2:]
        ]
        box_lists = [
            index for index in coordinate_outputs if len(_squeeze(outputs[index].shape)) == 2
        ]
        largest = max(box_lists or range(len(outputs)), key=lambda index: outputs[index].size)
        return _read_boxes(values, inputs[0], file), largest
    if array == MASK_PICTURES:
        return _fit_mask_pictures(values, outputs, file)
    values = values.reshape(len(values), *_squeeze(values.shape[1:]))
    named_outputs = [
        index for index, output in enumerate(outputs) if OF_OUTPUT + output.name == array
    ]
    candidates = named_outputs if array.startswith(OF_OUTPUT) else range(len(outputs))
    if not candidates or _are_classes(values, [outputs[index] for index in candidates], array):
        return None
    truths = ((_truth_for(values, outputs[index]), index) for index in candidates)
    return next(((truth, index) for truth, index in truths if truth is not None), None)


def read_values(
    arrays: Arrays, array: str | None, outputs: Sequence[TensorSpec], rows: int | None
) -> Truth | None:
    """Return the first `rows` of `array` as the true values of a regression with one output.

    They may be few, whole, or the names of folders. Returns None if they are not all numbers.
    """
    has_one_value = [output.size for output in outputs] == [1]
    cells = arrays.get(array, rows) if array is not None and has_one_value else None
    if cells is None or cells.ndim != 1 or cells.dtype.kind not in "iufU":
        return None
    try:
        values = cells.astype(np.float64)
    except ValueError:
        return None
    return Truth(TruthKind.VALUES, values) if np.isfinite(values).all() else None


def _squeeze(shape: Sequence[int]) -> tuple[int, ...]:
    return tuple(size for size in shape if size != 1)


def _is_real(output: TensorSpec) -> bool:
    return output.quantization is not None or output.dtype.startswith("float")


def _are_classes(values: Array, outputs: Sequence[TensorSpec], array: str) -> bool:
    """Return whether `values` are meant as one class for each sample, even if wrongly."""
    if values.ndim > 1:  # one-hot rows, or probabilities
        are_shares = values.ndim == 2 and values.min() >= 0 and values.max() <= 1
        return bool(are_shares and np.allclose(values.sum(axis=1), 1, atol=0.01))
    if not is_whole(values):
        return False
    # Whole numbers can be a regression's targets only if every output is one real number. Even
    # then they are classes if an output is named like a class, or if few distinct ones occur.
    if any(output.size > 1 or not _is_real(output) for output in outputs):
        return True
    distinct = np.unique(values)
    called_classes = array.casefold() in _OF_CLASSES or array.startswith(OF_OUTPUT)
    has_class_output = any(
        word in output.name.lower() for output in outputs for word in _CLASS_OUTPUTS
    )
    are_few = len(distinct) <= (_MAX_CLASSES_BY_MISTAKE if called_classes else 2)
    return has_class_output or are_few


def _truth_for(values: Array, output: TensorSpec) -> Truth | None:
    """Return `values` as the truth for `output`, by element or as masks; None if neither fits."""
    shape = _squeeze(output.shape)
    sample_shape = values.shape[1:]
    if sample_shape == shape or (shape and sample_shape == (output.size,)):
        values = values.reshape(len(values), *shape)
        if _is_real(output):
            return _truth_for_each_element(values)
        return _as_masks(values, None) if shape else None
    # For masks, the output has an extra axis of class scores, either last or first.
    layouts = ((shape[:-1], shape[-1]), (shape[1:], shape[0])) if len(shape) > 1 else ()
    mask_truths = (
        _as_masks(values, classes) for positions, classes in layouts if positions == sample_shape
    )
    return next(filter(None, mask_truths), None)


def _truth_for_each_element(values: Array) -> Truth | None:
    """Return `values` of the output's shape as targets; if all are yes or no, as masks or marks."""
    # Painting programs save a mask as 0 and 255.
    if not (np.isin(values, (0, 1)).all() or (values.ndim > 2 and np.isin(values, (0, 255)).all())):
        return Truth(TruthKind.VALUES, values.astype(np.float64))
    for axis in (-1, 1) if values.ndim > 2 else ():
        if (values.sum(axis=axis) == 1).all():  # one-hot masks
            return _as_masks(values.argmax(axis=axis), values.shape[axis])
    return Truth(TruthKind.MARKS, values != 0)


def _fit_mask_pictures(masks: Array, outputs: Sequence[TensorSpec], file: str) -> tuple[Truth, int]:
    """Scale masks from the size of the network's input to that of its largest output."""
    largest = max(range(len(outputs)), key=lambda index: outputs[index].size)
    shape = _squeeze(outputs[largest].shape)
    (height, width) = masks.shape[1:]
    # The output's height and width are its first or its last two axes. The pair whose proportions
    # are closest to the mask's is tried first.
    grids = dict.fromkeys((shape[:2], shape[-2:])) if len(shape) in (2, 3) else {}
    if np.isin(masks, (-1, 0, 255)).all() or (len(shape) == 2 and _is_real(outputs[largest])):
        masks = np.minimum(masks, 1)  # white, and not a pixel to leave out
    for down, across in sorted(grids, key=lambda grid: abs(grid[0] / grid[1] - height / width)):
        rows, columns = (
            # Nearest neighbour: of `b` mask pixels, the one under the centre of each of `a` cells.
            (2 * np.arange(a) + 1) * b // (2 * a)
            for a, b in ((down, height), (across, width))
        )
        scaled = masks[:, rows[:, None], columns]
        has_one_score = len(shape) == 2 and _is_real(outputs[largest])
        if truth := _truth_for(
            np.maximum(scaled, 0) if has_one_score else scaled, outputs[largest]
        ):
            return truth, largest
    raise UsageError(
        f"{file}: its masks do not suit output '{outputs[largest].name[:80]}' of shape "
        f"{outputs[largest].shape}. Each pixel must hold the number of a class, or 255 to leave it "
        "out"
    )


def _as_masks(values: Array, classes: int | None) -> Truth | None:
    """Return `values` as masks; None unless each pixel is below `classes` or is not judged."""
    if not is_whole(values):
        return None
    judged_pixels = values[~np.isin(values, _NOT_JUDGED)]
    if judged_pixels.min(initial=0) < 0 or judged_pixels.max(initial=0) >= (classes or 1 << 15):
        return None
    return Truth(TruthKind.MASKS, values.astype(np.int16))


def _read_boxes(values: Array, picture: TensorSpec, file: str) -> Truth:
    """Check `values` [samples, boxes, 5], and return them with the size of the input `picture`."""
    form = (
        f"{file}: '{BOXES}' must have the shape (samples, boxes, {_BOX}). Its rows have the class, "
        f"centre x, centre y, width and height as shares of the picture. Write the class {NO_BOX} "
        "in unused rows"
    )
    if values.ndim != 3 or values.shape[2] != _BOX:
        raise UsageError(f"{form}; it has {values.shape}. Save the file again in that form")
    boxes = values.astype(np.float64)
    boxes[(boxes[..., 3:] <= 0).any(axis=-1), 0] = NO_BOX  # rows of zeros fill up too
    used = boxes[boxes[..., 0] != NO_BOX]
    if used.size and (np.abs(used[:, 1:]).max() > _MAX_OVERHANG or not is_whole(used[:, 0])):
        raise UsageError(f"{form}; divide pixels by the picture's size")
    sizes = set(sizes_by_layout(picture.shape).values())
    # A size is (height, width, depth), and the frame is (width, height).
    return Truth(TruthKind.BOXES, boxes, min(sizes)[1::-1] if len(sizes) == 1 else ())
