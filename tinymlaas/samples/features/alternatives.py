"""Lists feature settings to try when a user's training features differ from ours."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil
from typing import Any, get_args

from tinymlaas.contract.front_ends.feature_keys import Definition, Library

Keys = dict[str, Any]
"""Keys of a features file. In a change, None removes a key."""

_VALUES: dict[str, tuple[Any, ...]] = {
    "center": (True, False),
    "pad": ("constant", "reflect"),
    "window_function": ("hann", "hamming", "rectangular", "povey"),
    "periodic": (True, False),
    "preemphasis": (0.0, 0.95, 0.96875, 0.97, 0.98),
    "remove_dc": (True, False),
    "power": (1, 2),
    "mel_scale": ("htk", "slaney"),
    "mel_norm": (True, False),
    "low": (0, 20, 40, 50, 60, 80, 100, 125, 300),
    "top_db": (False, 80, 60, 100),
    "relative": (True, False),
    "normalize": (False, "peak", "max"),
    "full_scale": (1, 32768),
    "lifter": (0, 22),
    "energy": (True, False),
    "energy_floor": (0, 1),
    "subtract_mean": (True, False),
    "delta_window": (3, 5, 7, 9),
    "pcan": (True, False),
    "tables": ("tflm", "tensorflow"),
    "arithmetic": ("float",),
}
_HIGH = (3400, 3800, 4000, 6000, 7000, 7500, 7600, 8000)
_BANDS = (13, 20, 23, 24, 26, 30, 32, 40, 64, 80, 128)
_SIZES = (128, 256, 400, 512, 1024, 2048)
_WINDOW_MS = (20, 25, 30, 32, 40, 50, 64)
_HOP_MS = (5, 8, 10, 12.5, 15, 16, 20, 25, 30, 32, 40)
_SMALL = (1e-12, 1e-10, 1e-9, 1e-8, 2.0**-23, 1e-6, 1e-5, 1e-3, 1e-2, 1.0)
_LIBROSA_RATE = 22050  # what `librosa.load` resamples to, unless it is told otherwise
_OF_MFCC = dict.fromkeys(("coefficients", "lifter", "energy", "energy_floor"))
_OF_MEL = dict.fromkeys(("bands", "mel_scale", "mel_norm", "remove_dc"))
_SHAPING = ("kind", "sample_rate", "samples", "deltas", "normalize", "scale", "offset", "clip")


def changes(
    keys: Keys, found: Definition, shapes: Sequence[tuple[int, int]], samples: int, rate: float
) -> Iterator[Keys]:
    """Yield candidate changes to `keys`, one setting at a time. The caller skips invalid ones.

    `found` is the definition that `keys` give. `shapes` are the possible (frames, width) of the
    user's features. `samples` is the clip's length at the features' sample rate, and `rate` is the
    rate in hertz at which it was recorded.
    """
    for frames, width in shapes:
        yield from _width_changes(found, width)
        yield from ({"hop": hop} for hop in _candidate_hops(found, frames, samples))
    yield from _library_presets(keys, found)
    for key, values in _VALUES.items():
        yield from ({key: value} for value in values)
    yield from _length_changes(found)
    yield from _logarithm_changes(found)
    half = found.sample_rate / 2
    yield from ({"high": high} for high in (half, half - 200, half - 400, *_HIGH))
    if found.kind == "mfcc":
        yield from ({"bands": bands} for bands in _BANDS)
    if found.kind != "motion":
        yield from ({"sample_rate": other} for other in (rate, _LIBROSA_RATE))
        seconds = {1, ceil(samples / found.sample_rate)}
        yield from ({"samples": round(each * found.sample_rate)} for each in sorted(seconds))
    yield from ({key: None} for key in keys)


def _width_changes(found: Definition, width: int) -> Iterator[Keys]:
    for deltas in range(3):
        plane, left = divmod(width, 1 + deltas)
        if left:
            continue
        more = {"deltas": deltas or None}
        yield more | {"coefficients" if found.kind == "mfcc" else "bands": plane}
        if found.like is not None:
            yield more | _OF_MFCC | {"kind": "log-mel", "bands": plane}
            yield more | {"kind": "mfcc", "coefficients": plane}
    if found.like is not None:
        fft = 2 * (width - 1)
        sizes = {"fft": fft, "window": min(found.window, fft), "low": None, "high": None}
        yield _OF_MFCC | _OF_MEL | sizes | {"kind": "spectrogram"}


def _candidate_hops(found: Definition, frames: int, samples: int) -> list[int]:
    """Return candidate hop lengths that cut a clip of `samples` into about `frames` frames."""
    if frames < 2:
        return []
    usual = [*(round(ms * found.sample_rate / 1000) for ms in _HOP_MS), *_SIZES, found.window // 2]
    exact = [(samples - found.span) // (frames - 1), samples // (frames - 1)]
    return [hop for hop in (*usual, *exact) if 0.75 < hop * frames / samples < 1.25]


def _library_presets(keys: Keys, found: Definition) -> Iterator[Keys]:
    """Yield settings that imitate each feature library, with our sizes and with its defaults."""
    if found.like is None:
        return
    sizes: Keys = {"window": found.window, "hop": found.hop}
    if found.kind != "spectrogram":
        sizes |= {"bands": found.bands, "coefficients": found.coefficients or None}
    cleared = {key: None for key in keys if key not in _SHAPING}
    for like in get_args(Library):
        yield {"like": like}
        yield {"like": like} | sizes | {"fft": found.fft}
        yield cleared | {"like": like} | sizes
        yield cleared | {"like": like} | sizes | {"fft": found.fft}


def _length_changes(found: Definition) -> Iterator[Keys]:
    if found.kind == "motion":
        yield from ({"fft": fft} for fft in (8, 16, 32, 64, 128, 256, found.window))
        return
    for window in (*(round(ms * found.sample_rate / 1000) for ms in _WINDOW_MS), *_SIZES):
        yield {"window": window}
        yield {"window": window, "fft": 1 << (window - 1).bit_length()}
        yield {"window": None, "fft": window} if found.span == found.fft else {"fft": window}
    yield from ({"fft": fft} for fft in (found.window, *_SIZES))


def _logarithm_changes(found: Definition) -> Iterator[Keys]:
    for log in ("db", "ln", "log10", "none"):
        yield {"log": log}
        yield {"log": log, "top_db": None, "log_floor": None, "log_offset": None}
    if found.log != "none":
        for small in _SMALL:
            yield {"log_offset": small, "log_floor": None}
            yield {"log_floor": small, "log_offset": None}
