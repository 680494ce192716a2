"""Lists feature settings to try when a user's training features differ from ours.

A `Definition` has the settings of a features file with all defaults filled in. Its `like` names
the library that the features imitate, and is None for kinds that imitate none. Its `span` is the
number of samples that one frame covers. Deltas are differences of the features over time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil
from typing import Any, get_args

from tinymlaas.contract.front_ends.feature_keys import Definition, Library

Keys = dict[str, Any]
"""Keys of a features file. In a change, None removes a key."""

# The values that are tried for each key.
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
# Common values for the upper edge of the mel filters, in hertz.
_UPPER_FREQUENCIES = (3400, 3800, 4000, 6000, 7000, 7500, 7600, 8000)
_BANDS = (13, 20, 23, 24, 26, 30, 32, 40, 64, 80, 128)
# Common lengths in samples of a window, a hop or an FFT.
_SIZES = (128, 256, 400, 512, 1024, 2048)
_WINDOW_MS = (20, 25, 30, 32, 40, 50, 64)
_HOP_MS = (5, 8, 10, 12.5, 15, 16, 20, 25, 30, 32, 40)
_LOG_FLOORS = (1e-12, 1e-10, 1e-9, 1e-8, 2.0**-23, 1e-6, 1e-5, 1e-3, 1e-2, 1.0)
_LIBROSA_RATE = 22050  # what `librosa.load` resamples to, unless it is told otherwise
_REMOVE_MFCC_KEYS = dict.fromkeys(("coefficients", "lifter", "energy", "energy_floor"))
_REMOVE_MEL_KEYS = dict.fromkeys(("bands", "mel_scale", "mel_norm"))
# The user's keys that stay when all others are reset to a library's defaults.
_KEYS_KEPT_BY_PRESETS = (
    "kind",
    "sample_rate",
    "samples",
    "deltas",
    "normalize",
    "scale",
    "offset",
    "clip",
    "filter_sos",
    "filter_restarts",
)


def changes(
    keys: Keys, definition: Definition, shapes: Sequence[tuple[int, int]], samples: int, rate: float
) -> Iterator[Keys]:
    """Yield candidate changes to `keys`, one setting at a time. The caller skips invalid ones.

    `definition` is what `keys` give. `shapes` are the possible (frames, width) of the
    user's features. `samples` is the clip's length at the features' sample rate, and `rate` is the
    rate in hertz at which it was recorded.
    """
    for frames, width in shapes:
        yield from _width_changes(definition, width)
        yield from ({"hop": hop} for hop in _candidate_hops(definition, frames, samples))
    yield from _library_presets(keys, definition)
    for key, values in _VALUES.items():
        yield from ({key: value} for value in values)
    yield from _length_changes(definition)
    yield from _logarithm_changes(definition)
    half = definition.sample_rate / 2
    yield from ({"high": high} for high in (half, half - 200, half - 400, *_UPPER_FREQUENCIES))
    if definition.kind == "mfcc":
        yield from ({"bands": bands} for bands in _BANDS)
    if definition.kind != "motion":
        yield from ({"sample_rate": other} for other in (rate, _LIBROSA_RATE))
        seconds = {1, ceil(samples / definition.sample_rate)}
        yield from (
            {"samples": round(duration * definition.sample_rate)} for duration in sorted(seconds)
        )
    yield from ({key: None} for key in keys)
    yield dict.fromkeys(("filter_sos", "filter_restarts"))


def _width_changes(definition: Definition, width: int) -> Iterator[Keys]:
    """Yield the changes that would give each frame `width` features, with or without deltas."""
    # Each order of deltas repeats the features of a frame once more.
    for deltas in range(3):
        without_deltas, remainder = divmod(width, 1 + deltas)
        if remainder:
            continue
        delta_keys = {"deltas": deltas or None}
        yield delta_keys | {
            "coefficients" if definition.kind == "mfcc" else "bands": without_deltas
        }
        if definition.like is not None:
            yield delta_keys | _REMOVE_MFCC_KEYS | {"kind": "log-mel", "bands": without_deltas}
            yield delta_keys | {"kind": "mfcc", "coefficients": without_deltas}
    if definition.like is not None:
        # Or the features are a plain spectrogram, which has fft / 2 + 1 bins.
        fft = 2 * (width - 1)
        sizes = {"fft": fft, "window": min(definition.window, fft), "low": None, "high": None}
        yield _REMOVE_MFCC_KEYS | _REMOVE_MEL_KEYS | sizes | {"kind": "spectrogram"}


def _candidate_hops(definition: Definition, frames: int, samples: int) -> list[int]:
    """Return candidate hop lengths that cut a clip of `samples` into about `frames` frames."""
    if frames < 2:
        return []
    common_hops = [
        *(round(ms * definition.sample_rate / 1000) for ms in _HOP_MS),
        *_SIZES,
        definition.window // 2,
    ]
    # The hops that give that many frames without padding, and with frames that are centred.
    exact = [(samples - definition.span) // (frames - 1), samples // (frames - 1)]
    return [hop for hop in (*common_hops, *exact) if 0.75 < hop * frames / samples < 1.25]


def _library_presets(keys: Keys, definition: Definition) -> Iterator[Keys]:
    """Yield settings that imitate each feature library, with our sizes and with its defaults."""
    if definition.like is None:
        return
    sizes: Keys = {"window": definition.window, "hop": definition.hop}
    if definition.kind != "spectrogram":
        sizes |= {"bands": definition.bands, "coefficients": definition.coefficients or None}
    cleared = {key: None for key in keys if key not in _KEYS_KEPT_BY_PRESETS}
    for like in get_args(Library):
        yield {"like": like}
        yield {"like": like} | sizes | {"fft": definition.fft}
        yield cleared | {"like": like} | sizes
        yield cleared | {"like": like} | sizes | {"fft": definition.fft}


def _length_changes(definition: Definition) -> Iterator[Keys]:
    """Yield common lengths of the window and of the FFT, alone and together."""
    if definition.kind == "motion":
        yield from ({"fft": fft} for fft in (8, 16, 32, 64, 128, 256, definition.window))
        return
    for window in (*(round(ms * definition.sample_rate / 1000) for ms in _WINDOW_MS), *_SIZES):
        yield {"window": window}
        # The FFT is often the window's length rounded up to a power of two.
        yield {"window": window, "fft": 1 << (window - 1).bit_length()}
        yield (
            {"window": None, "fft": window}
            if definition.span == definition.fft
            else {"fft": window}
        )
    yield from ({"fft": fft} for fft in (definition.window, *_SIZES))


def _logarithm_changes(definition: Definition) -> Iterator[Keys]:
    for log in ("db", "ln", "log10", "none"):
        yield {"log": log}
        yield {"log": log, "top_db": None, "log_floor": None, "log_offset": None}
    if definition.log != "none":
        for floor in _LOG_FLOORS:
            yield {"log_offset": floor, "log_floor": None}
            yield {"log_floor": floor, "log_offset": None}
