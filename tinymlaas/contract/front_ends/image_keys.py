"""Defines the keys that describe a camera's frames, and how they become a model's input."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import Field, model_validator

from tinymlaas.contract.base import WHOLE, Model, omittable

PixelFormat = Literal["rgb565-le", "rgb565-be", "rgb888", "bgr888", "yuyv", "uyvy", "grey"]

MAX_FRAME_BYTES = 6 << 20
"""Enough for 1920×1080 in RGB888. Verification keeps several frames in memory as doubles."""
_Side = Annotated[int, WHOLE, Field(ge=1, le=4096)]
_Mean = Annotated[float, Field(ge=-1e6, le=1e6)]
_Deviation = Annotated[float, Field(ge=1e-6, le=1e6)]

_PIXEL_BYTES = {"grey": 1, "rgb888": 3, "bgr888": 3}  # all others have 2
_KEY_ALIASES = {"std": "deviation", "pixel_format": "format"}
_GREY = dict.fromkeys(("gray", "grayscale", "greyscale"), "grey")
_SPELLINGS = {
    "format": {
        **_GREY,
        "rgb565le": "rgb565-le",
        "rgb565be": "rgb565-be",
        "rgb24": "rgb888",
        "bgr24": "bgr888",
        "yuy2": "yuyv",
    },
    "channels": _GREY,
    "resize": {"stretch": "fit", "squash": "fit"},
    "interpolation": {"linear": "bilinear"},
    "layout": {"nhwc": "channels-last", "nchw": "channels-first"},
}
# The wrong byte order gives a picture of the right size and a model that is merely bad.
_BYTE_ORDERS = {
    "rgb565": '"rgb565-be" if the byte with the red bits comes first, or else "rgb565-le"',
    "yuv422": '"yuyv" if a frame begins with a byte of brightness, or else "uyvy"',
}
# A deviation below this was meant for pixels from 0 to 1, not from 0 to 255.
_MIN_PIXEL_DEVIATION = 0.9


class ImageFeatures(Model):
    """How a camera's frame becomes a model's input; see docs/reference/front-ends.md.

    `width` and `height` are the frame's. The model gets (pixel − `mean`) ÷ `deviation`, for pixels
    from 0 to 255. `input_width`, `input_height`, `channels` and `layout` describe the model's
    input, and are taken from its shape if they are left out.
    """

    # Tells these features from those of a signal.
    kind: Literal["image"]
    # How the frame's pixels are stored.
    format: PixelFormat
    # The frame's width in pixels.
    width: _Side
    # The frame's height in pixels.
    height: _Side
    # The model gets (pixel − mean) ÷ deviation; one number, or one for each channel.
    deviation: tuple[_Deviation, ...]
    # See `deviation`; pixels go from 0 to 255.
    mean: tuple[_Mean, ...] = omittable((0.0,))
    # How a frame of other proportions is brought to the input's size.
    resize: Literal["crop", "fit", "letterbox"] = omittable("crop")
    # How pixels are computed when resizing.
    interpolation: Literal["nearest", "bilinear"] = omittable("bilinear")
    # The grey of a letterbox's borders, before `mean` and `deviation`.
    border: Annotated[int, WHOLE, Field(ge=0, le=255)] = omittable(0)
    # "full" as in JPEG, or "limited" as in video.
    yuv_range: Literal["full", "limited"] = omittable("full")
    # The width of the model's input in pixels; None takes it from the shape.
    input_width: _Side | None = omittable(None)
    # The same for its height.
    input_height: _Side | None = omittable(None)
    # The colours of the model's input, in their order.
    channels: Literal["rgb", "bgr", "grey"] | None = omittable(None)
    # The order of the axes in the model's input.
    layout: Literal["channels-last", "channels-first"] | None = omittable(None)

    @model_validator(mode="before")
    @classmethod
    def _translate_library_keys(cls, raw_fields: Any) -> Any:
        if not isinstance(raw_fields, dict):
            return raw_fields
        translated: dict[str, Any] = {}
        for written, value in raw_fields.items():
            spelt = str(written).lower().replace("-", "_")
            key = _KEY_ALIASES.get(spelt, spelt)
            if key in translated:
                raise ValueError(f"{key[:80]} is given twice, once as {str(written)[:80]}")
            translated[key] = _normalise_value(key, value)
        # If a key is unknown, it may be a misspelt deviation, and pydantic reports that instead.
        if "deviation" not in translated and translated.keys() <= cls.model_fields.keys():
            raise ValueError(
                "say how pixels were scaled for training. For 0 to 1, set deviation = 255. For -1 "
                "to 1, set mean = 127.5 and deviation = 127.5. For 0 to 255, set deviation = 1"
            )
        return translated

    @model_validator(mode="after")
    def _check_consistency(self) -> ImageFeatures:
        if fault := self.fault():
            raise ValueError(fault)
        return self

    @property
    def pixel_bytes(self) -> int:
        """The number of bytes per pixel in the camera's frame."""
        return _PIXEL_BYTES.get(self.format, 2)

    @property
    def frame_shape(self) -> tuple[int, int, int]:
        """The shape of a frame's bytes: (height, width, bytes per pixel)."""
        return self.height, self.width, self.pixel_bytes

    @property
    def is_yuv(self) -> bool:
        """Whether the format is YUV 4:2:2, in which two neighbouring pixels share U and V."""
        return self.format in ("yuyv", "uyvy")

    @property
    def depth(self) -> int:
        """The number of colour channels of the model's input image."""
        return 1 if self.channels == "grey" else 3

    def fault(self) -> str | None:
        """Return a message on camera settings that contradict each other, or None."""
        if (size := self.width * self.height * self.pixel_bytes) > MAX_FRAME_BYTES:
            return f"a frame would take {size:,} bytes, and the limit is {MAX_FRAME_BYTES:,}"
        if self.is_yuv and self.width % 2:
            return f"width must be even, since two pixels of {self.format} share their colour"
        if self.yuv_range != "full" and not self.is_yuv:
            return f"yuv_range does not apply to {self.format}"
        if self.border and self.resize != "letterbox":
            return 'border needs resize = "letterbox"'
        if (self.input_width is None) != (self.input_height is None):
            return "give both input_width and input_height, or neither"
        return self._scaling_error()

    def _scaling_error(self) -> str | None:
        for key, numbers in (("mean", self.mean), ("deviation", self.deviation)):
            if len(numbers) not in (1, self.depth):
                expectation = "one number" if self.depth == 1 else "one number or three"
                return (
                    f"{key} has {len(numbers)} numbers, but the model's channels need {expectation}"
                )
        if max(self.deviation) < _MIN_PIXEL_DEVIATION:
            mean, deviation = (
                ", ".join(f"{255 * number:g}" for number in numbers)
                for numbers in (self.mean, self.deviation)
            )
            return (
                "mean and deviation are for pixels from 0 to 255, and these seem to be for 0 to 1. "
                f"Write mean = [{mean}] and deviation = [{deviation}]"
            )
        return None

    @property
    def spans(self) -> tuple[Span, Span]:
        """How the frame maps onto the model's input: vertically, then horizontally."""
        frame = self.height, self.width
        model_input = self.input_height or self.height, self.input_width or self.width
        read = frame
        filled = model_input
        if self.resize == "crop":
            read = _fit_keeping_aspect_ratio(frame, model_input)
        elif self.resize == "letterbox":
            filled = _fit_keeping_aspect_ratio(model_input, frame)
        vertical, horizontal = (
            Span(
                (frame[axis] - read[axis]) // 2,
                read[axis],
                (model_input[axis] - filled[axis]) // 2,
                filled[axis],
            )
            for axis in (0, 1)
        )
        return vertical, horizontal


@dataclass(frozen=True)
class Span:
    """How one axis of a frame maps onto the model's input, in pixels.

    The frame's `read` pixels that start at index `first` are resized to `filled` pixels, which
    start at index `border` of the input.
    """

    first: int
    read: int
    border: int
    filled: int


def is_image(keys: object) -> bool:
    """Return whether feature settings have ``kind = "image"``, without validating the rest."""
    if not isinstance(keys, dict):
        return isinstance(keys, ImageFeatures)
    return any(
        str(key).lower() == "kind" and isinstance(value, str) and value.lower() == "image"
        for key, value in keys.items()
    )


def _normalise_value(key: str, value: Any) -> Any:
    if key in ("mean", "deviation"):
        numbers = value.tolist() if hasattr(value, "tolist") else value  # NumPy's numbers
        return tuple(numbers) if isinstance(numbers, list | tuple) else (numbers,)
    if not isinstance(value, str):
        return value
    word = value.lower().replace("_", "-")
    if key == "format" and word in _BYTE_ORDERS:
        raise ValueError(f"{word} has two byte orders: write format = {_BYTE_ORDERS[word]}")
    return _SPELLINGS.get(key, {}).get(word, word)


def _fit_keeping_aspect_ratio(bounds: tuple[int, int], shape: tuple[int, int]) -> tuple[int, int]:
    """Return the largest (height, width) within `bounds` that has the proportions of `shape`."""
    # One side fills its bound. For the other, (2a + b) // 2b is a / b rounded to the nearest pixel.
    if bounds[0] * shape[1] <= bounds[1] * shape[0]:
        return bounds[0], max((2 * bounds[0] * shape[1] + shape[0]) // (2 * shape[0]), 1)
    return max((2 * bounds[1] * shape[0] + shape[1]) // (2 * shape[1]), 1), bounds[1]
