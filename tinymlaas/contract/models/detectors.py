"""Tells from a model's summary alone whether it may be an object detector."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import combinations, pairwise
from math import ceil
from typing import TYPE_CHECKING

from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, sizes_by_layout
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning

if TYPE_CHECKING:
    from tinymlaas.contract.models.model import ModelSummary

COORDINATES = 4
OBJECT_MEANINGS = (Meaning.BOXES, Meaning.HEATMAP)
NUMBERED_CHANNELS = COORDINATES + 2
"""The length of a row that ends in a score and a class number."""
_MIN_IMAGE_SIDE = 16
_GRID_STRIDES = (4, 8, 16, 32, 64, 128)
_ARG_MAX = ("ArgMax", "ARG_MAX")
_MAP_STEPS = (1, 2)  # the input's pixels along each side of a cell of a mask or a depth map
_MIN_RAW_STRIDE = 16  # a single finer grid of logits is more likely a segmentation
# TensorFlow's label maps begin with ???, torchvision's with __background__.
_BACKGROUND_NAME = re.compile(
    r"\?+|[\W_]*(background|bg|no.?object|unlabell?ed|n/a|dummy|void)[\W_]*", re.IGNORECASE
)


def begins_with_background(names: Sequence[str]) -> bool:
    """Return whether the first of several class `names` stands for the background."""
    return len(names) > 1 and _BACKGROUND_NAME.fullmatch(names[0]) is not None


def long_axes(shape: Sequence[int]) -> tuple[int, ...]:
    """Return `shape` without its axes of length 1."""
    return tuple(size for size in shape if size != 1)


def find_image_size(summary: ModelSummary) -> tuple[int, int] | None:
    """Return the width and height of the network's first input, or None if that is no image."""
    if isinstance(summary.front_end, ImageFrontEnd):
        keys = summary.front_end.features
        return keys.input_width or keys.width, keys.input_height or keys.height
    inputs = summary.network().inputs
    sizes = sizes_by_layout(inputs[0].shape) if inputs else {}
    return next(((width, height) for height, width, _ in sizes.values()), None)


def _find_picture_size(summary: ModelSummary) -> tuple[int, int] | None:
    """Return what `find_image_size` does, but only for a picture that may show objects."""
    size = find_image_size(summary)
    if size is None or min(size) < _MIN_IMAGE_SIDE or summary.streams:
        return None
    has_camera = isinstance(summary.front_end, ImageFrontEnd)
    # Three axes may as well be a sequence, and computed features are a spectrum.
    if not has_camera and (
        isinstance(summary.front_end, FrontEnd) or len(summary.inputs[0].shape) != 4
    ):
        return None
    return size


def looks_like_detector(summary: ModelSummary) -> bool:
    """Return whether a model takes an image, and has an output with rows that may hold boxes."""
    if (size := _find_picture_size(summary)) is None:
        return False
    width, height = size
    map_shapes = {(height // step, width // step) for step in _MAP_STEPS}
    shapes = {long_axes(output.shape) for output in summary.outputs if len(output.shape) == 3}
    shapes -= map_shapes
    return any(len(shape) == 2 and max(shape) >= COORDINATES for shape in shapes)


def list_grid_strides(summary: ModelSummary) -> dict[int, int]:
    """Return the pixels along each side of a cell, for each output that is a grid over the image.

    The keys are the outputs' numbers.
    """
    if (size := _find_picture_size(summary)) is None:
        return {}
    width, height = size
    grids = {(ceil(height / stride), ceil(width / stride)): stride for stride in _GRID_STRIDES}
    return {
        number: grids[sides]
        for number, output in enumerate(summary.outputs)
        for sides in pairwise(output.shape[1:] if len(output.shape) > 3 else ())
        if sides in grids and min(sides) > 1
    }


def may_have_raw_heads(summary: ModelSummary) -> bool:
    """Return whether the outputs are coarse grids, or lists of which two are equally long."""
    strides = list_grid_strides(summary)
    shapes = [long_axes(output.shape) for output in summary.outputs]
    if strides and max(strides.values()) >= _MIN_RAW_STRIDE:
        return len(strides) > 1 or len(shapes) == 1
    lists = [set(shape) for shape in shapes if len(shape) in (1, 2)]
    return looks_like_detector(summary) and any(a & b for a, b in combinations(lists, 2))


def select_box_meanings(
    summary: ModelSummary, meanings: Mapping[str, Meaning], *, has_layout: bool
) -> dict[str, Meaning]:
    """Return the stated `meanings` if they can change the module's header, and otherwise none.

    If a model `has_layout` from ``--box-layout``, its outputs are boxes unless they are a heat map.
    """
    if any(meaning in OBJECT_MEANINGS for meaning in meanings.values()):
        return dict(meanings)
    if has_layout:
        return {**meanings, EVERY_OUTPUT: Meaning.BOXES}
    return dict(meanings) if looks_like_detector(summary) or list_grid_strides(summary) else {}


def suits_detector(count: int, summary: ModelSummary, meanings: Mapping[str, Meaning]) -> bool:
    """Return whether a model's shapes have room for a detector of `count` classes.

    Only a build reads the graph, and so compares the names with the number of classes.
    """
    shapes = [long_axes(output.shape) for output in summary.outputs]
    sizes = {size for shape in shapes if len(shape) > 1 for size in shape}
    if Meaning.HEATMAP in meanings.values():  # the names may leave the background out
        return count + 1 in sizes or (count == 1 and any(len(shape) == 2 for shape in shapes))
    if may_have_raw_heads(summary):
        return True
    if Meaning.BOXES not in meanings.values() and not looks_like_detector(summary):
        return False
    # A name for the background has no column, and a class number stands for any number of them.
    return (
        has_plain_rows(count, summary)
        or (COORDINATES in sizes and count - 1 in sizes)
        or any(len(shape) > 1 and min(shape) >= COORDINATES + count - 1 for shape in shapes)
        or any(use.name in _ARG_MAX for use in summary.operators)
    )


def has_plain_rows(count: int, summary: ModelSummary) -> bool:
    """Return whether a model has the shapes of a detector of `count` classes and nothing else."""
    shapes = [long_axes(output.shape) for output in summary.outputs]
    sizes = {size for shape in shapes if len(shape) > 1 for size in shape}
    if COORDINATES in sizes and len(shapes) > 1:  # the scores are an output of their own
        return count + 1 in sizes or any(len(shape) == 1 for shape in shapes)
    return not sizes.isdisjoint((COORDINATES + count, COORDINATES + count + 1, NUMBERED_CHANNELS))
