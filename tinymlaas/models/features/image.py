"""Turns a camera's frames into a model's input, in the integers of ``features/image.c.j2``.

Each pixel is decoded to 8 bits of red, green and blue, or of grey. These are resized, and a table
for each channel then applies mean, deviation and quantisation.

A `Span` maps one axis: `read` pixels of the frame, from `first` on, are resized to `filled` pixels
of the model's input, which follow a `border`. `keys` are the user's settings of the features:
their `depth` is the number of the model's channels, and their `border` the value of padding pixels.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.image_keys import ImageFeatures, Span
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.quantising import quantised

WEIGHT_BITS = 11
"""The bits of an interpolation weight. Two weights times an 8-bit pixel fit into 32 bits."""
_ONE = 1 << 16  # 1.0 in the fixed point of the colour factors
# The shares of red, green and blue in brightness (ITU-R BT.601).
_RED = 0.299
_GREEN = 0.587
_BLUE = 0.114
LUMA = tuple(round(share * _ONE) for share in (_RED, _GREEN, _BLUE))
_UNSCALED = Quantization(scale=1, zero_point=0)


@dataclass(frozen=True)
class YuvFactors:
    """The BT.601 factors that convert YUV to RGB, scaled by 65,536.

    `brightness` multiplies Y − `black`. The others multiply U − 128 or V − 128.
    """

    black: int
    brightness: int
    red_v: int
    green_u: int
    green_v: int
    blue_u: int

    @staticmethod
    def for_features(features: ImageFeatures) -> YuvFactors:
        """Return the factors for JPEG's full range, or for video's, where Y is 16 to 235."""
        limited = features.yuv_range == "limited"
        black, brightness, colour = (16, 255 / 219, 255 / 224) if limited else (0, 1, 1)
        red = 2 * (1 - _RED) * colour
        blue = 2 * (1 - _BLUE) * colour
        # Green follows from Y = _RED × R + _GREEN × G + _BLUE × B.
        factors = (brightness, red, -blue * _BLUE / _GREEN, -red * _RED / _GREEN, blue)
        return YuvFactors(black, *(round(factor * _ONE) for factor in factors))


@dataclass(frozen=True, eq=False)
class Taps:
    """The interpolation table that resizes an image along one axis.

    For each output pixel, `places` has the index of the frame's pixel at or before it, and
    `weights` the weight of the following pixel. That one is read only if its weight is not 0, so
    nothing outside the span is read.
    """

    places: Array
    weights: Array

    @staticmethod
    def of(span: Span, interpolation: str) -> Taps:
        """Return the taps with pixel centres at halves, as in TensorFlow 2, PyTorch and OpenCV."""
        # Output pixel n has its centre at (n + ½) × read / filled. To stay in integers, that is
        # kept as the fraction `centres` / `per_pixel`.
        centres = (2 * np.arange(span.filled) + 1) * span.read
        per_pixel = 2 * span.filled
        if interpolation == "nearest":
            exact = centres // per_pixel << WEIGHT_BITS
        else:
            # Subtract half a pixel, and round to the nearest fixed-point position.
            exact = (((centres - span.filled) << WEIGHT_BITS) + span.filled) // per_pixel
        places, weights = np.divmod(exact.clip(0, (span.read - 1) << WEIGHT_BITS), 1 << WEIGHT_BITS)
        return Taps((span.first + places).astype(np.uint16), weights.astype(np.uint16))

    def resize_axis(self, pixels: Array, axis: int) -> Array:
        """Return `pixels` resized along `axis`, and scaled by 2 ** `WEIGHT_BITS`."""
        weights = self.weights.astype(np.int32).reshape(-1, *[1] * (pixels.ndim - axis - 1))
        before = pixels.take(self.places, axis)
        after = pixels.take(self.places + (self.weights > 0), axis)
        return np.asarray(before * ((1 << WEIGHT_BITS) - weights) + after * weights)


class ImagePlan:
    """The precomputed tables of an image front end, which the generated C also uses.

    `tables` is [channels, 256], and maps a pixel's byte to the value of the model's input.
    """

    def __init__(self, features: ImageFeatures, feeds: TensorSpec | None = None) -> None:
        """Make the tables for the model's input `feeds`, or for float32 if that is None."""
        self.features = features
        self.rows, self.columns = (Taps.of(span, features.interpolation) for span in features.spans)
        mean = np.array(features.mean)[:, None]
        deviation = np.array(features.deviation)[:, None]
        real = np.broadcast_to((np.arange(256) - mean) / deviation, (features.depth, 256))
        self.tables = real.astype(np.float32)
        if feeds is not None and feeds.dtype is not DType.FLOAT32:
            steps = feeds.model_copy(update={"quantization": feeds.quantization or _UNSCALED})
            self.tables = quantised(self.tables, steps)

    @property
    def decoded_depth(self) -> int:
        """The number of colour channels to resize: 1 if the camera or the model is greyscale."""
        return 1 if self.features.format == "grey" else self.features.depth

    @property
    def sources(self) -> tuple[int, ...]:
        """For each of the model's channels, the decoded channel that it takes."""
        if self.decoded_depth == 1:
            return (0,) * self.features.depth
        return (2, 1, 0) if self.features.channels == "bgr" else (0, 1, 2)

    def __call__(self, frame: Array) -> Array:
        """Return the model's input, in its layout, for the bytes of one frame."""
        keys = self.features
        (down, across) = self.features.spans
        pixels = _decode_frame(keys, frame.reshape(keys.frame_shape).astype(np.int32))
        blended = self.columns.resize_axis(self.rows.resize_axis(pixels, 0), 1)
        image = np.full(
            (keys.input_height or 0, keys.input_width or 0, pixels.shape[2]), keys.border
        )
        inner = image[down.border :, across.border :][: down.filled, : across.filled]
        # Each of the two axes has added `WEIGHT_BITS` bits, which are rounded away.
        inner[:] = (blended + (1 << 2 * WEIGHT_BITS - 1)) >> 2 * WEIGHT_BITS
        planes = [
            table[image[..., channel]]
            for table, channel in zip(self.tables, self.sources, strict=True)
        ]
        return np.stack(planes, 0 if keys.layout == "channels-first" else -1)


class ImageExtractor:
    """Computes in NumPy what a module's image front end gives to its network."""

    def __init__(self, front_end: ImageFrontEnd) -> None:
        """Precompute the tables that resize and normalise camera frames."""
        self._plan = ImagePlan(front_end.features, front_end.feeds)
        self._shape = front_end.feeds.shape

    def reset(self) -> None:
        """Do nothing, since image preprocessing keeps no state between frames."""

    def __call__(self, inputs: Sequence[Array]) -> list[Array]:
        """Convert the camera frame of one call of the module to the network's input tensor."""
        return [self._plan(inputs[0]).reshape(self._shape), *inputs[1:]]


def frame_to_picture(keys: ImageFeatures, frame: Array) -> Array:
    """Return the bytes of a whole frame as [height, width, channels], in colour if it has any."""
    in_colour = keys.model_copy(update={"channels": "rgb"})
    pixels = _decode_frame(in_colour, frame.reshape(keys.frame_shape).astype(np.int32))
    return pixels.astype(np.uint8)


def _decode_frame(keys: ImageFeatures, frame: Array) -> Array:
    """Return [height, width, channels] of a frame: red, green and blue, or grey."""
    if keys.format == "grey":
        return frame
    if keys.is_yuv:
        return _from_yuv(keys, frame)
    if keys.pixel_bytes == 2:
        first = frame[..., 0]
        second = frame[..., 1]
        # RGB565 has 5 bits of red, 6 of green and 5 of blue, from the highest bit down.
        word = first << 8 | second if keys.format == "rgb565-be" else second << 8 | first
        red = word >> 11
        green = word >> 5 & 63
        blue = word & 31
        # Repeating the upper bits makes the largest value 255.
        rgb = np.stack([red << 3 | red >> 2, green << 2 | green >> 4, blue << 3 | blue >> 2], -1)
    else:
        rgb = frame[..., ::-1] if keys.format == "bgr888" else frame
    return rgb if keys.depth == 3 else _rgb_to_luma(rgb)


def _rgb_to_luma(rgb: Array) -> Array:
    return np.asarray((rgb @ np.array(LUMA, np.int32) + _ONE // 2) >> 16)[..., None]


def _from_yuv(keys: ImageFeatures, frame: Array) -> Array:
    """Decode a YUV 4:2:2 frame [height, width, 2] to RGB, or to grey for a grey model."""
    factors = YuvFactors.for_features(keys)
    luma_byte = 0 if keys.format == "yuyv" else 1
    base = (frame[..., luma_byte] - factors.black) * factors.brightness + _ONE // 2
    # Two neighbouring pixels share their colour: the first has the byte U, and the second V.
    u, v = (frame[:, first::2, 1 - luma_byte].repeat(2, axis=1) - 128 for first in (0, 1))
    colours = [factors.red_v * v, factors.green_u * u + factors.green_v * v, factors.blue_u * u]
    sums = [base + colour for colour in colours] if keys.depth == 3 else [base]
    return np.asarray((np.stack(sums, -1) >> 16).clip(0, 255))


def encode_camera_frame(keys: ImageFeatures, rgb: Array) -> Array:
    """Return the bytes that the camera would give for `rgb`, which is [height, width, 3]."""
    if keys.pixel_bytes == 3:
        return np.asarray(rgb[..., ::-1] if keys.format == "bgr888" else rgb, np.uint8)
    wide = rgb.astype(np.int32)
    if keys.format == "grey":
        return _rgb_to_luma(wide).astype(np.uint8)
    if keys.is_yuv:
        return _to_yuv(keys, wide)
    # RGB565: round each colour to its 5, 6 or 5 bits.
    red, green, blue = np.moveaxis((wide * np.array([31, 63, 31]) + 127) // 255, -1, 0)
    word = (red << 11 | green << 5 | blue).astype(">u2" if keys.format == "rgb565-be" else "<u2")
    return np.asarray(np.ascontiguousarray(word).view(np.uint8).reshape(keys.frame_shape))


def _to_yuv(keys: ImageFeatures, rgb: Array) -> Array:
    """Encode `rgb` as YUV 4:2:2, in which two neighbouring pixels share their mean colour."""
    factors = YuvFactors.for_features(keys)
    luma = rgb @ np.array(LUMA)
    brightness = luma / factors.brightness + factors.black
    u, v = (
        (rgb[..., channel] * _ONE - luma).reshape(keys.height, -1, 2).mean(axis=2) / factor + 128
        for channel, factor in ((2, factors.blue_u), (0, factors.red_v))
    )
    colour = np.stack([u, v], -1).reshape(brightness.shape)
    parts = [brightness, colour] if keys.format == "yuyv" else [colour, brightness]
    return np.asarray(np.round(np.stack(parts, -1)).clip(0, 255), np.uint8)


def preprocess(features: ImageFeatures, frames: Array, feeds: TensorSpec | None = None) -> Array:
    """Return the model's inputs for `frames`, in the type of `feeds`, or else as float32.

    Raises:
        UsageError: the size of the model's input is unknown, or these are not such frames.
    """
    if features.input_width is None:
        raise UsageError(
            "features: there is no model to take the picture's size from: set input_width and "
            "input_height in the features"
        )
    frames = _to_frame_bytes(features, frames)
    plan = ImagePlan(features, feeds)
    flat_frames = frames.reshape(-1, *features.frame_shape)
    first = plan(flat_frames[0])
    inputs = np.empty((len(flat_frames), *first.shape), first.dtype)
    inputs[0] = first
    for index in range(1, len(flat_frames)):
        inputs[index] = plan(flat_frames[index])
    return inputs.reshape(*frames.shape[:-3], *first.shape)


def _to_frame_bytes(keys: ImageFeatures, frames: Array) -> Array:
    """Reshape camera frames from any usual array layout to uint8 [..., height, width, bytes]."""
    height, width, size = keys.frame_shape
    words = keys.format.startswith("rgb565") and frames.dtype.str[1:] == "u2"
    if words:
        order = ">u2" if keys.format == "rgb565-be" else "<u2"
        frames = np.ascontiguousarray(frames, order).view(np.uint8)
    shapes = ((height, width, size), (height, width * size), (height * width * size,))
    for shape in shapes if frames.dtype == np.uint8 and frames.size else ():
        if frames.shape[-len(shape) :] == shape:
            return frames.reshape(*frames.shape[: -len(shape)], height, width, size)
    raise UsageError(
        f"features: give frames of {keys.format} as bytes, or as uint8 of shape [..., {height}, "
        f"{width}, {size}], not as {frames.dtype} of shape {list(frames.shape)}"
    )
