"""Defines the front end that fills a model's input from a camera's frame.

`feeds` is the network's input tensor that the front end fills.
"""

from __future__ import annotations

from math import prod
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic_core import core_schema

from tinymlaas.contract.base import Model
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.scale_front_end import INPUT_DTYPES
from tinymlaas.contract.tensors import DType, TensorSpec

FRAME_POINTER_BYTES = 32
"""The arena bytes reserved before the frame. They are zero, or point to an external frame."""
_LAYOUTS = ("channels-last", "channels-first")
_MAX_SIDE = 4096
_WORK = {"nearest": 4, "bilinear": 20}  # the cost of one input value, in multiplications
_RANGE_TOLERANCE = 0.1  # a mismatch beyond this share of the pixels' range is reported
_WHITE = 255
_MIN_KEPT_VALUES = _WHITE / 4  # of a pixel's; with fewer, the model counts as blind
_MAX_CLIPPED_SHARE = 0.4  # of a channel's range; a confused offset clips half


def image_schema() -> dict[str, Any]:
    """Return the JSON Schema of `ImageFeatures` in messages."""
    return {
        "description": "The keys of a features file for images: see docs/reference/front-ends.md.",
        "type": "object",
        "properties": {"kind": {"type": "string", "const": "image"}},
        "required": ["kind"],
    }


class _LazyImageFeaturesValidator:
    """Validates a field as `ImageFeatures`, and imports that model only when one is given."""

    def __get_pydantic_core_schema__(self, *_: object) -> core_schema.CoreSchema:
        def validated(value: object) -> ImageFeatures:
            from tinymlaas.contract.front_ends.image_keys import ImageFeatures

            return ImageFeatures.model_validate(value)

        return core_schema.no_info_plain_validator_function(validated)

    def __get_pydantic_json_schema__(self, *_: object) -> Any:
        return image_schema()


if TYPE_CHECKING:
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures

    _Keys = ImageFeatures
else:
    _Keys = Annotated[Any, _LazyImageFeaturesValidator()]


class ImageFrontEnd(Model):
    """A module's preprocessing, which turns a camera frame into the network input `feeds`.

    Here `features` always has `input_width`, `input_height`, `channels` and `layout`.
    """

    features: _Keys
    feeds: TensorSpec

    @property
    def continuous(self) -> Literal[False]:
        """Always false: no state is carried from one frame to the next."""
        return False

    @property
    def work(self) -> int:
        """The approximate cost of preprocessing one camera frame, in multiplications."""
        return self.feeds.size * _WORK[self.features.interpolation]

    @property
    def input(self) -> TensorSpec:
        """The module's input: the bytes of a frame."""
        return TensorSpec(name="frame", shape=(1, *self.features.frame_shape), dtype=DType.UINT8)

    @property
    def described(self) -> str:
        """A note for the user on how a frame is converted."""
        keys = self.features
        vertical, horizontal = keys.spans
        read = "all of it"
        if (vertical.read, horizontal.read) != (keys.height, keys.width):
            read = f"its middle {horizontal.read}×{vertical.read} pixels"
        bordered = (vertical.filled, horizontal.filled) != (keys.input_height, keys.input_width)
        return (
            f"the module takes a frame of {keys.width}×{keys.height} {keys.format} pixels, and "
            f"makes the model's {keys.input_width}×{keys.input_height} {keys.channels} input from "
            f"{read} ({keys.interpolation}{', with borders' if bordered else ''})"
        )

    def check_pixel_range(self, *, accept_loss: bool = False) -> tuple[str, ...]:
        """Return a note if the scaled pixels overflow the input's range, or use little of it.

        It stops if a channel has much of its range clipped, or keeps too few of a pixel's values,
        unless the user accepts that.
        """
        keys = self.features
        quantization = self.feeds.quantization
        if self.feeds.dtype is DType.FLOAT32:
            return ()
        levels = 1 << (8 * self.feeds.dtype.itemsize)
        min_integer = 0 if self.feeds.dtype is DType.UINT8 else -levels // 2
        scale, zero_point = (
            (quantization.scale, quantization.zero_point) if quantization else (1, 0)
        )
        input_low = (min_integer - zero_point) * scale
        input_high = (min_integer + levels - 1 - zero_point) * scale

        def is_blind(low: float, high: float) -> bool:
            """Return whether clipping and rounding lose too much of a channel with this range."""
            inside = min(high, input_high) - max(low, input_low)
            clipped_share = round(1 - inside / (high - low), 6)
            return clipped_share >= _MAX_CLIPPED_SHARE or inside / scale < _MIN_KEPT_VALUES

        # Mean and deviation each have one number for all channels, or one for each.
        channel_ranges = [
            sorted(
                (pixel - keys.mean[channel % len(keys.mean)])
                / keys.deviation[channel % len(keys.deviation)]
                for pixel in (0, _WHITE)
            )
            for channel in range(keys.depth)
        ]
        blind_range = next((ends for ends in channel_ranges if is_blind(*ends)), None)
        if blind_range and not accept_loss:
            low, high = blind_range
            deviation = _WHITE / (input_high - input_low)
            stop = Code.BLIND_CAMERA(
                low=low,
                high=high,
                input_low=input_low,
                input_high=input_high,
                mean=0 - input_low * deviation,
                deviation=deviation,
            )
            return (stop,)
        low = min(ends[0] for ends in channel_ranges)
        high = max(ends[1] for ends in channel_ranges)
        clipped = max(input_low - low, high - input_high) > _RANGE_TOLERANCE * (high - low)
        # The input has clearly fewer integer steps between black and white than a pixel's 255.
        coarse = (high - low) / scale < _WHITE * (1 - 2 * _RANGE_TOLERANCE)
        if not clipped and not coarse:
            return ()
        return (
            Code.PIXEL_RANGE_DIFFERS(
                low=low, high=high, input_low=input_low, input_high=input_high
            ),
        )


def image_front_end(features: ImageFeatures, feeds: TensorSpec) -> ImageFrontEnd:
    """Return the camera preprocessing for a network's input, with defaults from its shape.

    Raises:
        UsageError: the input is no such image, or can be read as two.
    """
    name = f"the model's input '{feeds.name[:80]}', {'×'.join(map(str, feeds.shape))},"
    if feeds.dtype not in INPUT_DTYPES:
        raise UsageError(
            f"features: {name} is {feeds.dtype}, not float32, int8, uint8 or int16. Export the "
            "model with an input of one of these types"
        )
    interpretations = (
        _fitting_layouts(features, feeds) if features.input_width else sizes_by_layout(feeds.shape)
    )
    if not interpretations:
        if features.input_width:
            raise UsageError(
                f"features: {name} is no image that is {features.input_width} pixels wide and "
                f"{features.input_height} high: change input_width and input_height"
            )
        raise UsageError(
            f"features: {name} is not one image of 1 or 3 channels, with sides of up to "
            f"{_MAX_SIDE:,} pixels. If it is a flattened one, set input_width and input_height"
        )
    fitting = [
        (layout, (height, width, depth))
        for layout, (height, width, depth) in interpretations.items()
        if features.layout in (None, layout) and (not features.channels or features.depth == depth)
    ]
    if not fitting:
        layout, (_, _, depth) = next(iter(interpretations.items()))
        raise UsageError(
            f"features: {name} is {layout} with {'one channel' if depth == 1 else 'three'}: change "
            "layout and channels, or leave them out"
        )
    layout, (height, width, depth) = fitting[0]
    # With one channel, both layouts are the same, so that is no ambiguity.
    if any(image_shape != (height, width, 1) for _, image_shape in fitting[1:]):
        raise UsageError(
            f'features: {name} can be read in two ways: set layout = "channels-last" or '
            '"channels-first"'
        )
    channels = features.channels or ("grey" if depth == 1 else "rgb")
    settled = features.model_copy(
        update={
            "input_height": height,
            "input_width": width,
            "channels": channels,
            "layout": layout,
        }
    )
    if fault := settled.fault():
        raise UsageError(f"features: {fault}")
    return ImageFrontEnd(features=settled, feeds=feeds)


def sizes_by_layout(shape: tuple[int, ...]) -> dict[str, tuple[int, int, int]]:
    """Return the height, width and channels that `shape` has in each layout that it fits."""
    sizes = [size for size in shape if size != 1]
    if not all(0 < size <= _MAX_SIDE for size in sizes):
        return {}
    if len(sizes) == 2:
        return dict.fromkeys(_LAYOUTS, (sizes[0], sizes[1], 1))
    by_layout = {}
    if len(sizes) == 3 and sizes[2] == 3:
        by_layout["channels-last"] = (sizes[0], sizes[1], 3)
    if len(sizes) == 3 and sizes[0] == 3:
        by_layout["channels-first"] = (sizes[1], sizes[2], 3)
    return by_layout


def _fitting_layouts(features: ImageFeatures, feeds: TensorSpec) -> dict[str, tuple[int, int, int]]:
    """Return the layouts in which `feeds` is an image of the stated size, perhaps flattened."""
    size = features.input_height or 0, features.input_width or 0
    depth, remainder = divmod(feeds.size, prod(size))
    if remainder or depth not in (1, 3):
        return {}
    sizes = [extent for extent in feeds.shape if extent != 1]
    orders = zip(_LAYOUTS, ((*size, depth), (depth, *size)), strict=True)
    return {
        layout: (*size, depth)
        for layout, order in orders
        if len(sizes) < 2 or sizes == [extent for extent in order if extent != 1]
    }
