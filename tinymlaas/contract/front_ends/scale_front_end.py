"""Defines the front end that only scales a model's input.

A *channel* is the values that share their numbers: a sensor's axis, or a table's column. `feeds`
is the network's input tensor that the front end fills.
"""

from __future__ import annotations

from itertools import accumulate
from math import prod
from operator import mul
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec

MAX_CHANNELS = 1024
INPUT_DTYPES = (DType.FLOAT32, DType.INT8, DType.UINT8, DType.INT16)
"""The types of a network's input that a front end can fill."""

_Number = Annotated[float, Field(ge=-1e15, le=1e15)]
_Positive = Annotated[float, Field(ge=1e-15, le=1e15)]
_PER_CHANNEL = Field(min_length=1, max_length=MAX_CHANNELS)
_Numbers = _Number | Annotated[tuple[_Number, ...], _PER_CHANNEL]


class ScaleFeatures(Model):
    """A step before the model that gives it ``scale × (reading − mean) / std + offset``.

    Each of the four is one number, or a list with one for each channel or column.
    """

    # Always "scale".
    kind: Literal["scale"]
    # Is subtracted first; by default 0.
    mean: _Numbers | None = omittable(None)
    # The standard deviation, which divides the difference; by default 1.
    std: _Positive | Annotated[tuple[_Positive, ...], _PER_CHANNEL] | None = omittable(None)
    # Multiplies the quotient; by default 1.
    scale: _Numbers | None = omittable(None)
    # Is added last; by default 0.
    offset: _Numbers | None = omittable(None)
    # The minimum and maximum that the result is kept within.
    clip: tuple[_Number, _Number] | None = omittable(None)
    # Where the model's input has the channels.
    layout: Literal["channels-last", "channels-first"] | None = omittable(None)

    @model_validator(mode="before")
    @classmethod
    def _convert_arrays(cls, raw_fields: Any) -> Any:
        if not isinstance(raw_fields, dict):
            return raw_fields
        # Statistics that were taken with keepdims=True have further axes of length 1.
        return {
            key: value.squeeze().tolist() if hasattr(value, "squeeze") else value
            for key, value in raw_fields.items()
        }

    @model_validator(mode="after")
    def _check_consistency(self) -> ScaleFeatures:
        if all(numbers is None for numbers in (self.mean, self.std, self.scale, self.offset)):
            raise ValueError("the kind scale needs mean and std, or scale and offset")
        if len(lengths := self._list_lengths()) > 1:
            raise ValueError(
                f"the lists have {min(lengths)} and {max(lengths)} numbers: give each list one "
                "number for each channel"
            )
        if self.clip and self.clip[0] >= self.clip[1]:
            raise ValueError("write clip = [least, most]")
        return self

    def _list_lengths(self) -> set[int]:
        keys = (self.mean, self.std, self.scale, self.offset)
        return {len(numbers) for numbers in keys if isinstance(numbers, tuple)}

    @property
    def channels(self) -> int:
        """The number of channels that are scaled differently; 1 if no key is a list."""
        return max(self._list_lengths(), default=1)


def is_scaling(keys: object) -> bool:
    """Return whether feature settings have ``kind = "scale"``, without validating the rest."""
    kind = keys.get("kind") if isinstance(keys, dict) else getattr(keys, "kind", None)
    return isinstance(kind, str) and kind == "scale"


def _parse_strictly(keys: object) -> ScaleFeatures:
    """Validate `keys` apart, so that a reader of stored data skips none that it does not know."""
    return ScaleFeatures.model_validate(keys)


class ScaleFrontEnd(Model):
    """A module's first step, which scales real readings into the network's input `feeds`.

    Here `features` always has `layout`.
    """

    features: Annotated[ScaleFeatures, BeforeValidator(_parse_strictly)]
    feeds: TensorSpec

    @property
    def continuous(self) -> Literal[False]:
        """Always false: scaling carries no state from one call to the next."""
        return False

    @property
    def work(self) -> int:
        """The multiplications of one call."""
        return self.feeds.size

    @property
    def input(self) -> TensorSpec:
        """The module's input: the network's, in float32 and before it is scaled."""
        return self.feeds.model_copy(update={"dtype": DType.FLOAT32, "quantization": None})

    @property
    def unquantised(self) -> ScaleFrontEnd:
        """The same scaling, into real numbers."""
        return ScaleFrontEnd(features=self.features, feeds=self.input)

    @property
    def split(self) -> tuple[int, int, int]:
        """The input's shape as [before, channels, after]."""
        channels = self.features.channels
        rest = self.feeds.size // channels
        is_first = self.features.layout == "channels-first"
        return (1, channels, rest) if is_first else (rest, channels, 1)

    @property
    def described(self) -> str:
        """A note for the user on what the module takes."""
        channels = self.features.channels
        scaled = f"each of {channels:,} channels ({self.features.layout})"
        if channels in (1, self.feeds.size):
            scaled = "all alike" if channels == 1 else f"each of its {channels:,} columns"
        return f"the module takes unscaled readings as float32, and scales {scaled}"


def scale_front_end(
    features: ScaleFeatures, feeds: TensorSpec, subject: str = "the model's input"
) -> ScaleFrontEnd:
    """Return the scaling that fills a network's input, which messages call `subject`.

    Raises:
        UsageError: the input does not have these channels, or could have them in two places.
    """
    subject = f"{subject}, {'×'.join(map(str, feeds.shape))},"
    if feeds.dtype not in INPUT_DTYPES or not feeds.size:
        raise UsageError(
            f"features: {subject} is not float32, int8, uint8 or int16, or is empty. Export the "
            "model with an input of one of these types"
        )
    channels = features.channels
    sizes = [size for size in feeds.shape if size != 1]
    ends = {"channels-last": sizes[::-1], "channels-first": sizes}
    layouts: list[str]
    if channels in (1, feeds.size):  # both layouts mean the same
        layouts = [features.layout or "channels-last"]
    elif len(sizes) == 1:
        layouts = [] if feeds.size % channels else [*ends]
    else:
        layouts = [layout for layout, end in ends.items() if channels in accumulate(end, mul)]
    layouts = [layout for layout in layouts if features.layout in (None, layout)]
    if not layouts:
        place = {None: "first or last", "channels-last": "last", "channels-first": "first"}
        raise UsageError(
            f"features: {subject} does not have {channels:,} channels on its "
            f"{place[features.layout]} axis. Give one number for each channel or column"
        )
    if len(layouts) > 1:
        raise UsageError(
            f'features: {subject} can be read in two ways. Set layout = "channels-last" if it has '
            'one reading after another (x y z x y z), or else "channels-first" (x x y y z z)'
        )
    return ScaleFrontEnd(features=features.model_copy(update={"layout": layouts[0]}), feeds=feeds)


def scale_hops(window: ScaleFrontEnd, hop: TensorSpec, time_axis: int) -> ScaleFrontEnd:
    """Return the scaling of a stream's `hop`, given that of its whole `window`.

    Raises:
        UsageError: a reading would change its channel as the window slides.
    """
    channels = window.features.channels
    is_first = window.features.layout == "channels-first"
    period = prod(hop.shape[:time_axis] if is_first else hop.shape[time_axis:])
    if period % channels and hop.shape != window.feeds.shape:
        raise UsageError(
            "features: a stream scales each reading once, so its scaling cannot depend on its "
            f"place in the window. Give one number for each of a reading's channels, not {channels}"
            ", and a hop of whole readings"
        )
    return window.model_copy(update={"feeds": hop})
