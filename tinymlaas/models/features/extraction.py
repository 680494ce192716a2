"""Computes features in NumPy, both for users' clips and as the reference for a module's C.

A module is the C code that is generated for a model. Its front end turns a signal into features,
and `feeds` is the network input that takes them. Sensor counts are the sensor's 16-bit integers.
Raw features are those before scaling and quantisation. A `continuous` front end treats the signals
of successive calls as one stream.
"""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from functools import lru_cache

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.contract.front_ends.features import AnyFrontEnd, FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.conversion import for_frames
from tinymlaas.models.features.filtering import plan_filter
from tinymlaas.models.features.image import ImageExtractor
from tinymlaas.models.features.mel import MelPlan
from tinymlaas.models.features.micro import MicroPlan
from tinymlaas.models.features.motion import MotionPlan, clipping_text
from tinymlaas.models.features.scaling import Scaler

# A plan holds the tables and constants of one kind of features, and computes them. Its `found` is
# the `Definition` that it was made from.
Plan = MelPlan | MicroPlan | MotionPlan

_SAMPLES_PER_BATCH = 1 << 20
# A last axis up to this long is more likely the channels of a recording than its time.
_MAX_CHANNELS = 8
# Mixing and gain take a signal a little beyond the sensor's range; a wrong unit takes it far.
# A signal is refused if more than this share of its samples lies beyond this sensor count.
_MAX_PLAUSIBLE_COUNT = 8 * 32768
_MAX_IMPLAUSIBLE_SHARE = 0.01


@lru_cache(maxsize=8)
def make_plan(definition: Definition) -> Plan:
    """Return the tables and constants of a front end."""
    if definition.kind == "micro":
        return MicroPlan(definition)
    return MotionPlan(definition) if definition.kind == "motion" else MelPlan(definition)


def history_samples(definition: Definition) -> int:
    """Return how many samples a streaming feature extractor must keep from the previous call."""
    # A negative `start` puts the first frame before the call's signal. Pre-emphasis reads one more.
    return max(bool(definition.preemphasis) - definition.start, 0) if definition.continuous else 0


def extract_features(definition: Definition, signal: Array) -> Array:
    """Compute float32 features [..., frames, width] of a signal [..., samples(, axes)].

    Raises:
        UsageError: the signal has the wrong shape, type or range, or is too short.
    """
    # The shape after the time axis: motion has the sensor's axes there, and audio has nothing.
    trailing = (definition.axes,) if definition.kind == "motion" else ()
    time_axis = signal.ndim - 1 - len(trailing)
    if time_axis < 0 or signal.shape[time_axis + 1 :] != trailing:
        expected_shape = f"[..., samples{f', {definition.axes}' * len(trailing)}]"
        raise UsageError(
            f"features: give samples of shape {expected_shape}, not {list(signal.shape)}"
        )
    samples = signal.shape[time_axis]
    frames = definition.frames(samples)
    looks_like_channels = (
        time_axis > 0 and not trailing and samples <= _MAX_CHANNELS and samples < definition.span
    )
    if (
        not frames or not samples or looks_like_channels
    ):  # padding would make a frame of [samples, channels]
        raise UsageError(
            f"features: {samples:,} samples are too few for a frame (the signal has the shape "
            f"{list(signal.shape)}, and time is its {'last but one' if trailing else 'last'} "
            "axis). Give a longer signal"
        )
    if frames < definition.fewest_frames:
        raise UsageError(
            f"features: {samples:,} samples give {frames} frames, and librosa's deltas need "
            f"delta_window, {definition.delta_window}, frames or more: give a longer clip"
        )
    # Compute the clips in batches to bound the memory. Each clip's history is silence.
    clips = signal.reshape(-1, samples, *trailing)
    history_length = history_samples(definition)
    padding = ((0, 0), (history_length, 0), *[(0, 0)] * len(trailing))
    features = np.empty((len(clips), frames, definition.width), np.float32)
    plan = make_plan(definition)
    clips_per_batch = max(_SAMPLES_PER_BATCH // (samples * definition.axes), 1)
    for first in range(0, len(clips), clips_per_batch):
        counts = _to_sensor_counts(definition, clips[first : first + clips_per_batch])
        if definition.filter_sos:
            counts = np.stack([_filter_samples(definition, clip, None)[0] for clip in counts])
        raw = plan.unscaled(np.pad(counts, padding), definition.start + history_length, frames)
        features[first : first + clips_per_batch] = _convert_raw_features(plan, raw, None)
    if (
        definition.kind == "motion"
        and signal.dtype != np.int16
        and (clipping := clipping_text(definition, signal))
    ):
        warnings.warn(f"the signal {clipping}", stacklevel=3)
    return features.reshape(*signal.shape[:time_axis], frames, definition.width)


def pad_or_trim(signal: Array, samples: int) -> Array:
    """Return `signal` [samples, …] cut to that length, or filled with silence at its end."""
    missing = max(samples - len(signal), 0)
    return np.pad(signal[:samples], [(0, missing), *[(0, 0)] * (signal.ndim - 1)])


def _to_sensor_counts(definition: Definition, signal: Array) -> Array:
    """Convert a signal to raw sensor counts. Only audio in float arithmetic keeps fractions."""
    if signal.dtype.kind == "i" and (signal.dtype == np.int16 or definition.kind != "motion"):
        if signal.min() < -32768 or signal.max() > 32767:
            raise UsageError("features: integer audio must be 16-bit; or give floats from -1 to 1")
        return signal.astype(np.int16)
    if signal.dtype.kind not in ("fiu" if definition.kind == "motion" else "f"):
        raise UsageError(f"features: give samples as int16 or as floats, not as {signal.dtype}")
    if not np.isfinite(signal).all():
        raise UsageError("features: the samples hold NaN or infinity. Fill in the missing values")
    # A resolution is the real value of one count.
    counts = signal.astype(np.float64) / np.array(definition.resolutions)
    if (np.abs(counts) > _MAX_PLAUSIBLE_COUNT).mean() > _MAX_IMPLAUSIBLE_SHARE:
        farthest = int(np.abs(counts).argmax())
        step = definition.resolutions[farthest % definition.axes]
        or_else = ", or else change resolution" if definition.kind == "motion" else ""
        raise UsageError(
            f"features: the samples reach {abs(counts.flat[farthest]) * step:,g}, but the sensor's "
            f"range ends at ±{32768 * step:,g}. If they are raw sensor counts, give them as "
            f"int16{or_else}"
        )
    if definition.arithmetic == "float" and definition.kind != "motion":
        return np.asarray(counts, np.float32)
    return np.asarray(np.round(counts).clip(-32768, 32767), np.int16)


def _filter_samples(
    definition: Definition, counts: Array, state: tuple[int, ...] | None
) -> tuple[Array, tuple[int, ...]]:
    """Filter audio [samples] from a `state`, or else from rest; also return the next state."""
    plan = plan_filter(definition.filter_sos)
    filtered, state = plan.run(counts, state or plan.rest_state)
    # TensorFlow Lite Micro's front end is defined only for int16.
    return plan.to_int16(filtered) if definition.kind == "micro" else filtered, state


def _convert_raw_features(plan: Plan, raw: Array, feeds: TensorSpec | None) -> Array:
    return for_frames(plan.found, tuple(plan.units.tolist()), feeds)(raw)


def make_extractor(front_end: AnyFrontEnd) -> Extractor | ImageExtractor | Scaler:
    """Return the NumPy equivalent of a module's front end."""
    if isinstance(front_end, ScaleFrontEnd):
        return Scaler(front_end)
    if isinstance(front_end, ImageFrontEnd):
        return ImageExtractor(front_end)
    return Extractor(front_end)


class Extractor:
    """The NumPy equivalent of a module's feature extraction, with its state between calls."""

    def __init__(self, front_end: FrontEnd) -> None:
        """Start the feature extractor in the state that it has after silence."""
        self._front_end = front_end
        self._definition = front_end.features.definition
        self.reset()

    def reset(self) -> None:
        """Clear the samples, the filter's state and the noise estimate that earlier calls left."""
        # The input is [batch, samples] for audio, and [batch, samples, axes] for motion.
        sample_shape = self._front_end.input.shape[2:]
        self._before: Array = np.zeros(
            (1, history_samples(self._definition), *sample_shape), np.int16
        )
        # Only TensorFlow Lite Micro's front end (`MicroPlan`) keeps a noise estimate for each band.
        self._noise = np.zeros((1, self._definition.bands), np.int64)
        self._filter_state: tuple[int, ...] | None = None

    def __call__(self, inputs: Sequence[Array]) -> list[Array]:
        """Compute the network's input features from the raw signal of one call of the module."""
        front_end = self._front_end
        plan = make_plan(self._definition)
        history_length = self._before.shape[1]
        samples = inputs[0]
        if self._definition.filter_sos:
            filtered, state = _filter_samples(self._definition, samples[0], self._filter_state)
            self._filter_state = state if front_end.continuous else None
            samples = filtered[None]
        signal = np.concatenate([self._before, samples], axis=1)
        self._before = signal[:, signal.shape[1] - history_length :]
        start = self._definition.start + history_length
        if isinstance(plan, MicroPlan) and front_end.continuous:
            raw = plan.unscaled(signal, start, front_end.frames, self._noise)
        else:
            raw = plan.unscaled(signal, start, front_end.frames)
        values = _convert_raw_features(plan, raw[0], front_end.feeds)
        values = values.reshape(front_end.frames, 1 + self._definition.deltas, -1)
        # Put frames, orders of deltas and features in the input's order: the largest stride first.
        values = values.transpose(np.argsort(front_end.strides)[::-1])
        return [np.ascontiguousarray(values).reshape(front_end.feeds.shape), *inputs[1:]]
