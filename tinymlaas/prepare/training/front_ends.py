"""Proposes front ends for a data set, and computes a model's inputs with them.

A front end turns a window of int16 readings into features, and `Keys` are its settings. Its
resolution is the real value of one int16 step. The windows `x` are [windows, readings, axes].
"""

from __future__ import annotations

from collections.abc import Mapping
from math import log2
from typing import Any

import numpy as np

from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.data.samples import DataSet
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.extraction import extract_features

Keys = dict[str, Any]
ASSUMED_RATE = 100.0  # in hertz, for a data set without a rate
# The steps of an int16 on each side of zero.
_STEPS = 1 << 15
_HEADROOM = 4  # for readings beyond those of the training
_SIMILAR_RANGES = 16  # axes within this factor share a resolution
# The limits of spectral features: the readings in a window, and the bins of all its axes.
_MAX_MOTION_WINDOW = 4096
_MAX_MOTION_FEATURES = 600
# Mel features need this rate in hertz. `_MIN_FRAME` counts samples.
_MIN_MEL_RATE = 2000
_FRAME_SECONDS = 0.032
_MIN_FRAME = 128
_MAX_FRAMES = 96


def propose_spectra(data: DataSet, x: Array) -> list[Keys]:
    """Return settings of spectral features to try on the motion windows `x`, the coarsest first."""
    _, window, axes = x.shape
    resolution = _choose_resolution(data, np.abs(x).max(axis=(0, 1)))
    if window > _MAX_MOTION_WINDOW or not 1e-9 <= resolution.min() <= resolution.max() <= 1e6:
        return []
    rate = data.rate or ASSUMED_RATE
    keys = {"kind": "motion", "sample_rate": rate, "axes": axes, "window": window}
    keys["resolution"] = resolution.tolist() if np.ptp(resolution) else float(resolution[0])
    # The default floor would hide signals in small units. Use the noise of rounding instead: its
    # power, step² / 12, is spread over rate / 2 hertz.
    keys["log_floor"] = min(float(resolution.min()) ** 2 / (6 * rate), 1e6)
    sizes = (x for x in (8, 32, 128, 512) if x <= window and axes * x <= 2 * _MAX_MOTION_FEATURES)
    return [keys | {"fft": size} for size in sizes][-3:]


def _choose_resolution(data: DataSet, peaks: Array) -> Array:
    """Return the real value of one int16 step, for each axis.

    That is the sensor's resolution if it is known and fits. Otherwise it is a power of two. `peaks`
    has each axis's largest magnitude.
    """
    sensor_resolution = 1 / _STEPS if data.is_audio else data.resolution
    if sensor_resolution and peaks.max() <= sensor_resolution * _STEPS:
        return np.full(len(peaks), sensor_resolution)
    peaks = np.where(peaks > 0, peaks, peaks.max() or 1.0).astype(np.float64)
    if peaks.max() <= _SIMILAR_RANGES * peaks.min():
        peaks[:] = peaks.max()
    return np.asarray(2 ** np.floor(np.log2(peaks * _HEADROOM / _STEPS)))


def propose_mel(data: DataSet, x: Array) -> list[Keys]:
    """Return a coarse and a fine log-mel front end if the windows `x` may be sounds."""
    _, window, axes = x.shape
    rate = data.rate or 0
    if axes > 1 or rate < _MIN_MEL_RATE or window < 8 * _MIN_FRAME:
        return []
    if not data.is_audio and np.abs(x).max() > 1:
        return []
    # A power of two near `_FRAME_SECONDS`, and at most an eighth of the window.
    frame = max(
        min(2 ** round(log2(rate * _FRAME_SECONDS)), 2 ** int(log2(window / 8))), _MIN_FRAME
    )
    frame = min(frame, 1024)
    keys = {"kind": "log-mel", "like": "tf.signal", "sample_rate": rate, "samples": window}
    keys |= {"window": frame, "fft": frame, "low": 20, "high": rate / 2, "log_offset": 1e-3}
    # Frames overlap by half, unless that makes too many. The coarse front end has a third as many.
    hop = max(frame // 2, window // _MAX_FRAMES)
    return [keys | {"bands": 16, "hop": 3 * hop}, keys | {"bands": min(frame // 8, 40), "hop": hop}]


def compute_inputs(keys: Mapping[str, Any] | None, x: Array) -> Array:
    """Return the features [windows, frames, width] of the windows `x`.

    `keys` are the front end's settings. Without them, `x` is returned as it is.
    """
    if keys is None:
        return x
    definition = Features.model_validate(keys).definition
    return extract_features(definition, to_module_input(keys, x))


def to_module_input(keys: Mapping[str, Any] | None, x: Array) -> Array:
    """Convert the windows `x` to a module's input: integer sensor counts if it has a front end."""
    if keys is None:
        return x
    steps = x / np.asarray(keys.get("resolution", 1 / _STEPS), np.float32)
    steps = np.asarray(steps.round().clip(-_STEPS, _STEPS - 1), np.int16)
    return steps if keys["kind"] == "motion" else steps[..., 0]
