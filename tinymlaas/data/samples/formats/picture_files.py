"""Decodes PNG and JPEG files with Pillow, and turns pictures into a camera's frames."""

from __future__ import annotations

import io
import warnings
from math import ceil
from typing import TYPE_CHECKING

import numpy as np
from PIL import Image, ImageOps, UnidentifiedImageError

from tinymlaas.contract.errors import UsageError, one_line
from tinymlaas.models.features.image import encode_camera_frame

if TYPE_CHECKING:
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures
    from tinymlaas.models.arrays import Array

MAX_PIXELS = 80_000_000
_FORMATS = ("PNG", "JPEG")
_WHITE = (255, 255, 255, 255)
# A JPEG may be decoded at a reduced size, but at no less than this multiple of the frame's.
_MIN_OVERSIZE = 4


class FrameConverter:
    """Converts pictures to a camera's frame format, and notes in `remarks` what it changed."""

    def __init__(self, keys: ImageFeatures) -> None:
        """Store the camera's pixel format, frame size and resizing settings, given as `keys`."""
        self._keys = keys
        # A dictionary serves as a set that keeps its order.
        self.remarks: dict[str, None] = {}

    def convert_file(self, data: bytes, name: str) -> Array:
        """Return the frame for the content of a PNG or JPEG file.

        Raises:
            UsageError: it is damaged, too large or of another format.
        """
        too_large = f"{name}: has more than {MAX_PIXELS:,} pixels: scale it down"
        try:
            with warnings.catch_warnings(action="ignore"):  # of its size, or of damaged EXIF
                picture = Image.open(io.BytesIO(data), formats=_FORMATS)
                if picture.width * picture.height > MAX_PIXELS:
                    raise UsageError(too_large)
                picture.draft(None, (_MIN_OVERSIZE * max(self._keys.width, self._keys.height),) * 2)
                ImageOps.exif_transpose(picture, in_place=True)
                rgb = self._to_rgb(picture)
        except Image.DecompressionBombError:
            raise UsageError(too_large) from None
        except UnidentifiedImageError:
            raise UsageError(
                f"{name}: is not a PNG or JPEG file: convert it, or remove it"
            ) from None
        except (OSError, SyntaxError, ValueError) as error:
            reason = one_line(str(error))[:200]
            raise UsageError(f"{name}: is damaged ({reason}): replace it, or remove it") from None
        return self._to_camera_frame(rgb)

    def convert_array(self, pixels: Array) -> Array:
        """Convert a greyscale or RGB picture, as a uint8 array, to the camera's frame format."""
        plain = pixels[..., 0] if pixels.shape[2:] == (1,) else pixels
        return self._to_camera_frame(Image.fromarray(np.ascontiguousarray(plain)).convert("RGB"))

    def _to_rgb(self, picture: Image.Image) -> Image.Image:
        if picture.mode.startswith("I"):  # Pillow would clip 16 bits of grey, not scale them
            picture = Image.fromarray((np.asarray(picture) >> 8).astype(np.uint8))
        if picture.has_transparency_data:
            picture = picture.convert("RGBA")
            if picture.getchannel("A").getextrema() != (255, 255):
                self.remarks["transparent parts of pictures were made white"] = None
                picture = Image.alpha_composite(Image.new("RGBA", picture.size, _WHITE), picture)
        return picture.convert("RGB")

    def _to_camera_frame(self, picture: Image.Image) -> Array:
        """Return the camera's frame for an RGB picture.

        A picture of another size than the frame is scaled into the region that the module reads, so
        that it is not cropped twice.
        """
        keys = self._keys
        if picture.size == (keys.width, keys.height):
            return encode_camera_frame(keys, np.asarray(picture))
        # Along each axis, the module reads `read` pixels of the frame, from pixel `first` on.
        vertical, horizontal = keys.spans
        size = (horizontal.read, vertical.read)
        scaling_remark = f"pictures were scaled to {horizontal.read}×{vertical.read}"
        scale = max(picture.width / horizontal.read, picture.height / vertical.read)
        # The proportions count as the same if they differ by less than about one scaled pixel.
        has_same_proportions = ceil(scale) > max(
            abs(scale * horizontal.read - picture.width),
            abs(scale * vertical.read - picture.height),
        )
        if keys.resize == "fit" or has_same_proportions:
            scaled = picture.resize(size, Image.Resampling.BILINEAR)
        elif keys.resize == "crop":
            scaled = ImageOps.fit(picture, size, Image.Resampling.BILINEAR)
        else:
            scaled = _letterbox(picture, size, keys.border)
        if picture.size != size:
            self.remarks[scaling_remark] = None
        if not has_same_proportions:
            verbs = {"fit": "stretched", "crop": "cropped", "letterbox": "given borders"}
            self.remarks[f"pictures of other proportions were {verbs[keys.resize]}"] = None
        frame = Image.new("RGB", (keys.width, keys.height))
        frame.paste(scaled, (horizontal.first, vertical.first))
        return encode_camera_frame(keys, np.asarray(frame))


def _letterbox(picture: Image.Image, size: tuple[int, int], border: int) -> Image.Image:
    """Scale a picture into `size` with borders. `ImageOps.pad` fails on very thin pictures."""
    scale = min(size[0] / picture.width, size[1] / picture.height)
    width, height = (max(round(side * scale), 1) for side in picture.size)
    bordered = Image.new("RGB", size, (border,) * 3)
    inner = picture.resize((width, height), Image.Resampling.BILINEAR)
    bordered.paste(inner, ((size[0] - width) // 2, (size[1] - height) // 2))
    return bordered
