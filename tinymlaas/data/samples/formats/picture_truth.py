"""Moves the boxes and masks of pictures to where the network sees them, after crop or borders.

A box is a row of class, centre x, centre y, width and height. A share is a fraction of a width or
height. `keys` are the settings of the camera's preprocessing.
"""

from __future__ import annotations

import io
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import numpy as np
from PIL import ExifTags, Image

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.truth import NO_BOX
from tinymlaas.data.samples.formats.picture_files import MAX_PIXELS

if TYPE_CHECKING:
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures
    from tinymlaas.models.arrays import Array

_TURNED = (5, 6, 7, 8)  # the EXIF orientations that exchange width and height
_OUTSIDE = -1


def fit_boxes(
    boxes: Array, picture: bytes, name: str, keys: ImageFeatures, *, in_pixels: bool
) -> Array:
    """Convert rows of boxes from shares or pixels of the `picture` to shares of the input."""
    with _open(picture, name) as opened:
        turned = opened.getexif().get(ExifTags.Base.Orientation) in _TURNED
        size = opened.size[::-1] if turned else opened.size
    scale = _scale_in_input(size, keys)
    boxes = boxes / (1, *size, *size) if in_pixels else boxes
    # The picture and the input have the same centre, so positions are scaled about 0.5.
    centres = (boxes[:, 1:3] - 0.5) * scale + 0.5
    halves = boxes[:, 3:] * scale / 2
    low, high = np.clip(centres - halves, 0, 1), np.clip(centres + halves, 0, 1)
    is_visible = ((centres >= 0) & (centres <= 1)).all(axis=1)
    return np.column_stack(
        [np.where(is_visible, boxes[:, 0], NO_BOX), (low + high) / 2, high - low]
    )


def fit_mask(mask: bytes, name: str, keys: ImageFeatures) -> Array:
    """Decode a PNG `mask` to the size of the network's input; borders are -1."""
    with _open(mask, name) as opened:
        scale = _scale_in_input(opened.size, keys)
        pixels = np.asarray(opened)
    if pixels.ndim == 3 and (pixels[..., :3] != pixels[..., :1]).any() and pixels.shape[2] > 2:
        raise UsageError(
            f"{name}: has colours, but each pixel of a mask must be a class's number. Save the "
            "mask as a grey or palette PNG of those numbers"
        )
    plane = pixels.reshape(*pixels.shape[:2], -1)[..., 0].astype(np.int16)
    # For each pixel of the network's input, find the mask's pixel under its centre.
    columns, rows = (
        np.floor((((np.arange(count) + 0.5) / count - 0.5) / factor + 0.5) * size).astype(int)
        for count, factor, size in zip(input_size(keys), scale, plane.shape[::-1], strict=True)
    )
    # Positions beyond the mask are clipped onto a rim of one pixel that holds `_OUTSIDE`.
    padded = np.pad(plane, 1, constant_values=_OUTSIDE)
    height, width = plane.shape
    return np.asarray(
        padded[np.clip(rows, -1, height)[:, None] + 1, np.clip(columns, -1, width) + 1]
    )


def input_size(keys: ImageFeatures) -> tuple[int, int]:
    """Return the width and height of the network's input."""
    return keys.input_width or keys.width, keys.input_height or keys.height


def _scale_in_input(size: tuple[int, ...], keys: ImageFeatures) -> Array:
    """Return a picture's width and height as shares of the network's input, whose centre it has."""
    # Along each axis, `read` pixels of the frame are scaled to `filled` pixels of the input.
    vertical, horizontal = keys.spans
    # "fit" stretches the picture to the region that is read. "crop" scales it to cover that
    # region, and "letterbox" to lie within it.
    shares = np.divide(size, (horizontal.read, vertical.read))
    if keys.resize != "fit":
        shares /= shares.min() if keys.resize == "crop" else shares.max()
    filled = np.divide((horizontal.filled, vertical.filled), input_size(keys))
    return np.asarray(filled if keys.resize == "fit" else shares * filled)


@contextmanager
def _open(data: bytes, name: str) -> Iterator[Image.Image]:
    try:
        with warnings.catch_warnings(action="ignore"):  # of its size, or of damaged EXIF
            opened = Image.open(io.BytesIO(data), formats=("PNG", "JPEG"))
            if opened.width * opened.height > MAX_PIXELS:
                raise UsageError(f"{name}: has more than {MAX_PIXELS:,} pixels: scale it down")
            yield opened
    except (OSError, SyntaxError, ValueError, Image.DecompressionBombError):
        raise UsageError(f"{name}: is damaged, or no PNG or JPEG file: replace it") from None
