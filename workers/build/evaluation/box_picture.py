"""Picks the sample on which a report draws a detector's boxes."""

from __future__ import annotations

import base64
import io
from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, sizes_by_layout
from tinymlaas.contract.models.box_layout import BoxUnit
from tinymlaas.data.evaluate.box_decoder import BoxLimits
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.image import frame_to_picture
from tinymlaas.module.archive import Archive
from tinymlaas.module.boxes import find_decoder
from tinymlaas.storage.box_pictures import BoxPicture

_MAX_SIDE = 640
_JPEG_QUALITY = 85
_MAX_SAMPLES = 32
_LIMITS = BoxLimits(max_boxes=20)


def make_box_picture(
    archive: Archive,
    files: Sequence[str],
    samples: Sequence[Sequence[Array]],
    outputs: Sequence[Sequence[Array]],
) -> BoxPicture | None:
    """Return the sample with the most objects in a module's `outputs`; None for other modules.

    `files` are the digests of the files that the `samples` come from.
    """
    decoder = find_decoder(archive)
    if decoder is None or decoder.layout.unit is BoxUnit.OWN or not samples:
        return None
    box_lists = [decoder.decode(tensors, _LIMITS) for tensors in outputs[:_MAX_SAMPLES]]
    best = max(range(len(box_lists)), key=lambda index: len(box_lists[index]))
    front_end = archive.manifest.front_end
    if isinstance(front_end, ImageFrontEnd):
        pixels: Array | None = frame_to_picture(front_end.features, samples[best][0])
    else:
        pixels = None if front_end else _input_to_picture(samples[best][0])
    if pixels is None:
        return None
    return BoxPicture(
        module=archive.digest,
        files=tuple(files),
        width=pixels.shape[1],
        height=pixels.shape[0],
        jpeg=_encode_jpeg(pixels),
        boxes=box_lists[best],
    )


def _input_to_picture(values: Array) -> Array | None:
    """Return a network's input as bytes of [height, width, channels], from black to white."""
    layout, size = next(iter(sizes_by_layout(values.shape).items()), ("", None))
    if size is None:
        return None
    pixels = np.nan_to_num(values.astype(np.float64), posinf=0.0, neginf=0.0)
    if layout == "channels-first":
        pixels = np.moveaxis(pixels.reshape(size[2], *size[:2]), 0, -1)
    shares = (pixels.reshape(size) - pixels.min()) / (np.ptp(pixels) or 1)
    return np.asarray(np.rint(255 * shares), np.uint8)


def _encode_jpeg(pixels: Array) -> str:
    from PIL import Image

    picture = Image.fromarray(pixels[..., 0] if pixels.shape[2] == 1 else pixels)
    picture.thumbnail((_MAX_SIDE, _MAX_SIDE))
    file = io.BytesIO()
    picture.save(file, "JPEG", quality=_JPEG_QUALITY)
    return base64.b64encode(file.getvalue()).decode()
