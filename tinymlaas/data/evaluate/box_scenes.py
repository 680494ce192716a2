"""Makes up outputs of a detector that show objects, to test its decoder.

A module's own test inputs are noise, in which a trained detector finds nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.models.box_layout import PERCENT, BoxLayout, OutputChannels
from tinymlaas.contract.models.box_words import BoxOrder
from tinymlaas.contract.models.detectors import COORDINATES
from tinymlaas.contract.models.head_description import Activation, HeadKind
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.evaluate.objects import read_channels
from tinymlaas.data.evaluate.raw_heads import list_elements
from tinymlaas.data.evaluate.truth import Array

# Few different scores make ties likely. The highest saturates a quantised output.
_SCORES = (0.125, 0.375, 0.5, 0.625, 0.75, 0.875, 1.0)
_LOGITS = (-2.0, -0.5, 0.0, 0.5, 1.0, 2.0, 20.0)
_EMPTY_LOGIT = -12
_PICTURE_PIXELS = 64
# The classes to draw from, if the detector gives class numbers and not a score per class.
_NUMBERED_CLASSES = 3
_DAMAGED_SHARE = 0.1  # of the non-zero floats, which `with_nan` replaces


def make_scene(
    layout: BoxLayout,
    specs: Sequence[TensorSpec],
    seed: int,
    objects: int,
    copies: int = 2,
    *,
    with_nan: bool = False,
) -> list[Array]:
    """Return all outputs, as a module stores them, with up to `copies` boxes for each object.

    All other elements are `find_filler`'s. `with_nan` makes some floats NaN or infinite.
    """
    random = np.random.RandomState(seed)  # NumPy promises that its numbers never change
    filler = _find_real_filler(layout)
    outputs = [np.full((1, spec.size), filler, float) for spec in specs]
    if layout.heads is None:
        _draw_boxes(outputs, layout, random, objects, copies, is_last_valid=seed % 2 == 0)
    else:
        _draw_raw_boxes(outputs, layout, random, objects, copies)
    for values, spec in zip(outputs, specs, strict=True):
        if with_nan and spec.dtype is DType.FLOAT32:
            is_damaged = (values != filler) & (random.random_sample(values.shape) < _DAMAGED_SHARE)
            values[is_damaged] = random.choice([np.nan, np.inf, -np.inf], is_damaged.sum())
    return [
        _to_stored(values, spec).reshape(spec.shape)
        for values, spec in zip(outputs, specs, strict=True)
    ]


def find_filler(layout: BoxLayout, spec: TensorSpec) -> int:
    """Return what an output with this `spec` stores where a scene has no object."""
    return int(_to_stored(np.array(_find_real_filler(layout)), spec))


def _find_real_filler(layout: BoxLayout) -> int:
    has_logits = layout.heads is not None and layout.heads.activation is not Activation.NONE
    return _EMPTY_LOGIT if has_logits else 0


def _draw_raw_boxes(
    outputs: Sequence[Array],
    layout: BoxLayout,
    random: np.random.RandomState,
    objects: int,
    copies: int,
) -> None:
    """Write objects into the `outputs` of raw heads. An object's copies are adjacent candidates."""
    heads = layout.heads
    assert heads is not None  # noqa: S101 - for the type checker
    levels = _SCORES if heads.activation is Activation.NONE else _LOGITS
    box_count = COORDINATES * heads.bins
    for number in range(objects):
        part = heads.parts[number % len(heads.parts)]
        slots = (random.randint(part.candidates) + np.arange(copies)) % part.candidates
        class_id = random.randint(layout.scores.count)
        if heads.kind is HeadKind.YOLOV8:
            box = random.uniform(1, 4, box_count)
        else:
            box = random.uniform(0.5, 0.9, box_count)
        drawings = [
            (part.boxes, 0, box + random.uniform(-0.05, 0.05, (copies, box_count))),
            (part.scores, class_id, random.choice(levels, (copies, 1))),
        ]
        if part.objectness is not None:
            drawings.append((part.objectness, 0, random.choice(levels[2:], (copies, 1))))
        if heads.activation is Activation.SOFTMAX:  # the background's logit
            drawings.append((part.scores, -1, np.zeros((copies, 1))))
        for columns, first, values in drawings:
            elements = list_elements(columns, part.candidates, values.shape[1], first)
            outputs[columns.output][0, elements[slots]] = values


def _draw_boxes(
    outputs: Sequence[Array],
    layout: BoxLayout,
    random: np.random.RandomState,
    objects: int,
    copies: int,
    *,
    is_last_valid: bool,
) -> None:
    """Write objects into `outputs` that have decoded boxes, or a grid."""
    full_score = 1 / PERCENT if layout.in_percent else 1

    def view(channels: OutputChannels) -> Array:
        """Return a writable view of `channels`, in the shape (candidates, channels)."""
        return np.asarray(read_channels(outputs[channels.output], channels, layout.candidates)[0])

    # A candidate is one of the boxes that a detector proposes. Each box of the scene belongs to an
    # object (`owners`) and is written into a random candidate (`slots`).
    count = min(objects * copies, layout.candidates)
    owners = np.arange(count) // copies
    slots = random.permutation(layout.candidates)[:count]
    if layout.grid is not None:  # the copies are neighbours
        slots = (slots[owners * copies] + np.arange(count) % copies) % layout.candidates
    class_count = _NUMBERED_CLASSES if layout.class_numbers else layout.scores.count
    classes = random.randint(class_count, size=objects)[owners]
    scores = random.choice(_SCORES, count) * full_score
    if layout.class_numbers is None:
        view(layout.scores)[slots, classes] = scores
    else:
        view(layout.scores)[slots, 0] = scores
        view(layout.class_numbers)[slots, 0] = classes
    # An objectness is the score for there being any object; here it is at least 0.5.
    if layout.objectness is not None:
        view(layout.objectness)[slots, 0] = random.choice(_SCORES[2:], count) * full_score
    if layout.count_output is not None:
        # This output counts the valid candidates.
        outputs[layout.count_output][:] = layout.candidates - (not is_last_valid)
    if layout.coordinates is not None:
        # In fractions of the picture. The copies of an object lie slightly apart, and so overlap.
        centres = random.uniform(0.2, 0.8, (objects, 2))[owners]
        centres += random.uniform(-0.03, 0.03, (count, 2))
        sizes = random.uniform(0.1, 0.3, (objects, 2))[owners]
        boxes = np.hstack([centres, sizes])
        if layout.order is not BoxOrder.CENTRE_AND_SIZE:
            boxes = np.hstack([centres - sizes / 2, centres + sizes / 2])
        view(layout.coordinates)[slots] = boxes * (1 if layout.in_shares else _PICTURE_PIXELS)


def _to_stored(real: Array, spec: TensorSpec) -> Array:
    """Return `real` numbers in the type of `spec`, quantised if it says so."""
    if spec.quantization is not None:
        limits = np.iinfo(spec.dtype.value)
        steps = np.rint(real / spec.quantization.scale) + spec.quantization.zero_point
        real = steps.clip(limits.min, limits.max)
    return real.astype(spec.dtype.value)
