"""Defines the front end: what a module computes from a sensor's samples before its network.

`feeds` is the network's input tensor that the front end fills. *Deltas* are the changes of the
features over time.
"""

from __future__ import annotations

from itertools import accumulate
from math import ceil, floor
from operator import mul
from typing import TYPE_CHECKING, Annotated, Any

from pydantic import Field
from pydantic_core import core_schema

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, image_schema
from tinymlaas.contract.front_ends.scale_front_end import (
    INPUT_DTYPES,
    ScaleFeatures,
    ScaleFrontEnd,
    is_scaling,
)
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec


def parse_features(keys: object) -> Features | ImageFeatures | ScaleFeatures:
    """Validate the settings `keys` as audio, motion or image features, or as a scaling.

    Raises:
        ValidationError: a key is wrong.
    """
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures, is_image

    if is_scaling(keys):
        return ScaleFeatures.model_validate(keys)
    return ImageFeatures.model_validate(keys) if is_image(keys) else _parse_signal_features(keys)


def _parse_signal_features(keys: object) -> Features:
    from tinymlaas.contract.front_ends.feature_keys import Features

    return Features.model_validate(keys)


class _LazyFeaturesValidator:
    """Validates a field as features, and imports their large models only when one is given."""

    def __init__(self, *, images: bool) -> None:
        self._images = images

    def __get_pydantic_core_schema__(self, *_: object) -> core_schema.CoreSchema:
        return core_schema.no_info_plain_validator_function(
            parse_features if self._images else _parse_signal_features
        )

    def __get_pydantic_json_schema__(self, *_: object) -> Any:
        keys = {"kind": {"type": "string"}, "sample_rate": {"type": "number"}}
        signal = {
            "description": "The keys of a features file: see docs/reference/front-ends.md.",
            **{"type": "object", "properties": keys, "required": [*keys]},
        }
        scaling = {
            "description": "The keys of a file that only scales: see docs/reference/front-ends.md.",
            "type": "object",
            "properties": {"kind": {"type": "string", "const": "scale"}},
            "required": ["kind"],
        }
        return {"anyOf": [signal, image_schema(), scaling]} if self._images else signal


if TYPE_CHECKING:
    from tinymlaas.contract.front_ends.feature_keys import Definition, Features
    from tinymlaas.contract.front_ends.image_keys import ImageFeatures

    GivenFeatures = Features | ImageFeatures | ScaleFeatures
    _SignalFeatures = Features
else:
    GivenFeatures = Annotated[Any, _LazyFeaturesValidator(images=True)]
    _SignalFeatures = Annotated[Any, _LazyFeaturesValidator(images=False)]


class FrontEnd(Model):
    """A module's feature extraction: it computes `frames` of `features` for the input `feeds`.

    Here `features` always has `layout`, `samples`, `continuous` and `arithmetic`.
    """

    features: _SignalFeatures
    frames: Annotated[int, Field(ge=1)]
    feeds: TensorSpec

    @property
    def samples(self) -> int:
        """The number of sensor samples, per axis, that one call of the module takes."""
        return self.features.samples or 0

    @property
    def continuous(self) -> bool:
        """Whether each call of the module continues the signal of the previous call."""
        return bool(self.features.continuous)

    @property
    def has_floats(self) -> bool:
        """Whether the module's feature extraction uses any floating-point arithmetic."""
        linear = self.features.definition.log == "none"
        return self.features.arithmetic == "float" or self.feeds.dtype is DType.FLOAT32 or linear

    @property
    def strides(self) -> tuple[int, int, int]:
        """The strides of frame, delta order and feature in the network's input, in elements."""
        definition = self.features.definition
        frames = self.frames
        axis = self.features.delta_axis
        # A plane holds the features themselves, or one order of their deltas.
        planes = 1 + definition.deltas
        plane = definition.width // planes
        bands_first = self.features.layout == "bands-first"
        if axis == "last":
            return (planes, 1, frames * planes) if bands_first else (definition.width, 1, planes)
        if bands_first:
            return 1, plane * frames, frames
        return (plane, plane * frames, 1) if axis == "first" else (definition.width, plane, 1)

    @property
    def work(self) -> int:
        """The approximate number of multiplications in one call of the feature extraction."""
        definition = self.features.definition
        points = (
            max(definition.fft, 2 * definition.window if definition.kind == "motion" else 0)
            * definition.axes
        )
        # The FFT has a stage for each prime factor of its size. A stage takes about half that
        # factor in multiplications for each point.
        unfactored = definition.fft
        work_per_point = 4
        for factor in range(2, definition.fft + 1):
            while unfactored % factor == 0:
                unfactored = unfactored // factor
                work_per_point = work_per_point + (factor + 1) // 2
        return self.frames * points * work_per_point

    @property
    def filter_steps(self) -> int:
        """How often one call takes a sample through a section of its filter."""
        definition = self.features.definition
        # To find a clip's peak, the filter runs twice.
        return self.samples * len(definition.filter_sos) * (2 if definition.normalize else 1)

    @property
    def input(self) -> TensorSpec:
        """The module's input tensor: the sensor's raw int16 samples."""
        definition = self.features.definition
        motion = definition.kind == "motion"
        return TensorSpec(
            name="motion" if motion else "audio",
            shape=(1, self.samples, definition.axes) if motion else (1, self.samples),
            dtype=DType.INT16,
            quantization=Quantization(scale=definition.resolution, zero_point=0),
        )

    @property
    def described(self) -> str:
        """A sentence for the user on the samples the module takes and the features it computes."""
        features = self.features
        definition = self.features.definition
        new = "new " if self.continuous else ""
        life = "runs on from call to call" if self.continuous else "begins anew with each call"
        filter_clause = f"; its filter {life}" if definition.filter_sos else ""
        return (
            f"the module takes {self.samples:,} {new}int16 samples at "
            f"{definition.sample_rate:,g} Hz and computes "
            f"{self.frames} × {definition.width} {definition.kind} "
            f"features{f' like {definition.like}' if definition.like else ''}, in "
            f"{'fixed point' if features.arithmetic == 'fixed' else 'float'}{filter_clause}"
        )


AnyFrontEnd = FrontEnd | ImageFrontEnd | ScaleFrontEnd


def differing_steps(module_front_end: AnyFrontEnd | None) -> tuple[float, ...]:
    """Return each axis's step if these differ, so that the input's one scale cannot tell them."""
    return (
        module_front_end.features.definition.by_axis
        if isinstance(module_front_end, FrontEnd)
        else ()
    )


def front_end(features: Features, feeds: TensorSpec, *, continuous: bool, fpu: bool) -> FrontEnd:
    """Return the feature extraction that fills a network's input tensor.

    `continuous` and `fpu` decide the settings that the user has left open.

    Raises:
        UsageError: the features cannot fill that input.
    """
    definition = features.definition
    name = f"the model's input '{feeds.name[:80]}', {'×'.join(map(str, feeds.shape))},"
    if feeds.dtype not in INPUT_DTYPES:
        raise UsageError(
            f"features: {name} is {feeds.dtype}, not float32, int8, uint8 or int16. Export the "
            "model with an input of one of these types"
        )
    frames = feeds.size // definition.width
    axis, plane_spec, width = _delta_axis(features, feeds, name)
    settled: dict[str, Any] = {
        "delta_axis": axis,
        "layout": _infer_input_layout(features, plane_spec, width, name),
        "continuous": continuous if features.continuous is None else features.continuous,
        "arithmetic": features.arithmetic or (definition.arithmetic if fpu else "fixed"),
    }
    definition = features.model_copy(update=settled).definition
    if fault := definition.fault():
        raise UsageError(f"features: {fault}")
    # Only a stated length shows that several axes are meant to count consecutive frames.
    if features.samples is None or definition.frames(features.samples) != frames:
        _reject_extra_axes(plane_spec, width, settled["layout"], name)
    if frames < definition.fewest_frames:
        raise UsageError(
            f"features: {name} has {frames} frames, and librosa's deltas need delta_window, "
            f"{definition.delta_window}. Lower delta_window"
        )
    settled["samples"] = _samples_per_clip(definition, frames, features.samples, name)
    return FrontEnd(features=features.model_copy(update=settled), frames=frames, feeds=feeds)


def settle_order(features: Features, feeds: TensorSpec) -> Features:
    """Return `features` with the `layout` and `delta_axis` in which they fill the input `feeds`.

    Raises:
        UsageError: they cannot fill it, or the user must choose.
    """
    axis, plane_spec, width = _delta_axis(features, feeds, "the input")
    layout = _infer_input_layout(features, plane_spec, width, "the input")
    return features.model_copy(update={"delta_axis": axis, "layout": layout})


def _delta_axis(
    features: Features, feeds: TensorSpec, name: str
) -> tuple[str | None, TensorSpec, int]:
    """Return where the input keeps the deltas, and the shape and frame width of one order of them.

    The place is "first" or "last" for an axis of their own, "features" if they extend each frame,
    and None without deltas. In the last two cases `feeds` is returned unchanged.
    """
    planes = 1 + features.definition.deltas
    axis = features.delta_axis
    if planes == 1:
        return None, feeds, features.definition.width
    sizes = [size for size in feeds.shape if size != 1]
    if axis is None:
        ends = {"first": sizes[0], "last": sizes[-1]} if len(sizes) > 2 else {}
        fits = [end for end, size in ends.items() if size == planes]
        if len(fits) > 1:
            raise UsageError(
                f"features: {name} could hold the deltas on its first or its last axis: set "
                'delta_axis = "first" or "last"'
            )
        axis = ("first" if "first" in fits else "last") if fits else "features"
    if axis == "features":
        return axis, feeds, features.definition.width
    if feeds.size % features.definition.width or (
        len(sizes) > 2 and sizes[0 if axis == "first" else -1] != planes
    ):
        raise UsageError(
            f"features: {name} does not hold {planes} planes of {features.definition.plane} "
            f"features on its {axis} axis. Make the features match the model's input"
        )
    plane_shape = (
        (sizes[1:] if axis == "first" else sizes[:-1]) if len(sizes) > 2 else [feeds.size // planes]
    )
    return axis, feeds.model_copy(update={"shape": tuple(plane_shape)}), features.definition.plane


def _infer_input_layout(features: Features, feeds: TensorSpec, width: int, name: str) -> str:
    """Return whether the input `feeds` is "frames-first" or "bands-first".

    A frame has `width` features. `name` describes the input in the UsageError that is raised if no
    layout fits, or if the user must choose one.
    """
    sizes = [size for size in feeds.shape if size != 1]
    if not feeds.size or feeds.size % width:
        fits = []
    elif len(sizes) < 2 or feeds.size == width:
        fits = ["frames-first", "bands-first"]
    else:
        # A frame's features fill the last axes or the first ones: their sizes multiply to `width`.
        ends = (("frames-first", sizes[::-1]), ("bands-first", sizes))
        fits = [layout for layout, end in ends if width in accumulate(end, mul)]
    if not fits or features.layout not in (None, *fits):
        layout_suffix = f", {features.layout}" if features.layout else ""
        raise UsageError(
            f"features: {name} does not hold frames of {width} features{layout_suffix}. Make the "
            "features match the model's input"
        )
    # A flat input has one frame after the other, unless the library returns the bands first.
    may_be_either = len(sizes) > 1 or features.like in ("librosa", "torchaudio")
    if len(fits) > 1 and may_be_either and feeds.size > width > 1 and features.layout is None:
        raise ask_for_layout(name)
    return features.layout or fits[0]


def ask_for_layout(input_name: str) -> UsageError:
    """Return the error for a model's input that fits both layouts."""
    return UsageError(
        f'features: {input_name} can be read in two ways. Set layout = "frames-first" or '
        "\"bands-first\". The command 'tinymlaas features check' tells which your training code "
        "gives"
    )


def _reject_extra_axes(feeds: TensorSpec, width: int, layout: str, name: str) -> None:
    """Reject a model input that has more than one axis besides those of a feature frame."""
    sizes = [size for size in feeds.shape if size != 1]
    inner_first = sizes[::-1] if layout == "frames-first" else sizes
    totals = accumulate(inner_first, mul)
    outer_sizes = [size for size, total in zip(inner_first, totals, strict=True) if total > width]
    if len(outer_sizes) > 1:
        raise UsageError(
            f"features: {name} has several planes of frames, such as deltas or microphones, but "
            f"the features are one plane of {width} for each frame. Set deltas, or compute the "
            "others inside the model. If the planes do follow each other in time, set samples to "
            "their whole length"
        )


def _samples_per_clip(
    definition: Definition, frames: int, explicit_samples: int | None, name: str
) -> int:
    """Return the samples per clip that give `frames` frames, preferring whole seconds."""
    if definition.continuous:
        samples = frames * definition.hop
    else:
        needed = max((frames - 1) * definition.hop + definition.span - 2 * definition.padding, 1)
        # Libraries that pad their last frame need fewer samples, so rounding down may fit too.
        nearest_seconds = (
            floor(needed / definition.sample_rate),
            ceil(needed / definition.sample_rate),
        )
        whole_second_lengths = [
            round(seconds * definition.sample_rate) for seconds in nearest_seconds if seconds
        ]
        fitting = [length for length in whole_second_lengths if definition.frames(length) == frames]
        samples = explicit_samples or (
            fitting[0] if fitting and definition.kind != "motion" and frames > 1 else needed
        )
    if definition.frames(samples) != frames:
        raise UsageError(
            f"features: {samples:,} samples give {definition.frames(samples):,} frames, but {name} "
            f"takes {frames:,}: change samples or hop"
        )
    if samples * definition.axes > 1 << 24:
        raise UsageError(
            f"features: {name} would take {samples:,} samples for one inference, which is more "
            "than a module can hold: make hop smaller"
        )
    return samples
