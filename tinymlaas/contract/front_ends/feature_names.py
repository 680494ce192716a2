"""Translates the arguments of audio libraries into the keys of a features file."""

from __future__ import annotations

from math import floor
from typing import Any

# What the libraries call the same keys.
_LIBRARY_NAMES = {
    "sample_rate": ("sr", "samplerate", "sample_frequency", "samp_freq"),
    "window": ("win_length", "frame_length", "window_size"),
    "hop": ("hop_length", "frame_step", "stride"),
    "fft": ("n_fft", "fft_length", "nfft"),
    "bands": ("n_mels", "num_mel_bins", "num_channels", "nfilt", "filterbank_channel_count"),
    "coefficients": ("n_mfcc", "num_ceps", "numcep", "dct_coefficient_count"),
    "low": (
        *("fmin", "f_min", "lower_edge_hertz", "lower_band_limit"),
        *("low_freq", "lowfreq", "lower_frequency_limit"),
    ),
    "high": (
        *("fmax", "f_max", "upper_edge_hertz", "upper_band_limit"),
        *("high_freq", "highfreq", "upper_frequency_limit"),
    ),
    "pad": ("pad_mode",),
    "log_floor": ("amin",),
    "window_function": ("window_type",),
    "preemphasis": ("preemph", "preemphasis_coefficient"),
    "remove_dc": ("remove_dc_offset",),
    "lifter": ("ceplifter", "cepstral_lifter"),
    "energy": ("appendenergy", "use_energy"),
    "normalize": ("normalise",),
}
_OUR_KEY_BY_LIBRARY_NAME = {
    library_name: our_key for our_key, names in _LIBRARY_NAMES.items() for library_name in names
}
_SPELLINGS = {
    **dict.fromkeys(("logmel", "log_mel", "log mel", "fbank", "logfbank"), "log-mel"),
    "hanning": "hann",
}
# Arguments whose values differ too: a library's (name, value) maps to our (key, value).
_TRANSLATED_PAIRS: dict[tuple[str, str | bool | None], tuple[str, Any]] = {
    ("htk", True): ("mel_scale", "htk"),
    ("htk", False): ("mel_scale", "slaney"),
    ("log_mels", True): ("log", "ln"),
    ("log_mels", False): ("log", "db"),
    ("log", False): ("log", "none"),
    ("norm", "slaney"): ("mel_norm", True),
    ("norm", None): ("mel_norm", False),
    ("mel_norm", "slaney"): ("mel_norm", True),
    ("mel_norm", None): ("mel_norm", False),
    ("top_db", None): ("top_db", False),
    ("top_db", True): ("top_db", 80.0),
    ("snip_edges", True): ("center", False),
    ("snip_edges", False): ("center", True),
    ("use_power", True): ("power", 2),
    ("use_power", False): ("power", 1),
}
# Arguments that libraries give as durations. Each maps to our key, the length of its unit in
# seconds, and what the library adds to the number of samples before it rounds down.
_DURATIONS = {
    "kaldi": {"frame_length": ("window", 1e-3, 0.0), "frame_shift": ("hop", 1e-3, 0.0)},
    "python_speech_features": {"winlen": ("window", 1.0, 0.5), "winstep": ("hop", 1.0, 0.5)},
}
_DEFAULT_SECONDS = {"window": 0.025, "hop": 0.01}
_LIST_KEYS = ("clip", "resolution", "mean", "std", "filter_sos")
_MAX_NUMBER = 1e9

THEIR_NAMES = (
    *_OUR_KEY_BY_LIBRARY_NAME,
    *(key for key, _ in _TRANSLATED_PAIRS),
    *(key for keys in _DURATIONS.values() for key in keys),
)


def translate_keys(arguments: dict[Any, Any]) -> dict[str, Any]:
    """Translate an audio library's argument names, values and units to tinymlaas's keys.

    Raises:
        ValueError: a key is given twice, or asks for what no module computes.
    """
    normalised = [
        (str(key).lower().replace("-", "_"), _respell(value)) for key, value in arguments.items()
    ]
    # The library, the rate and the kind decide how other keys are read, so they are found first.
    first_pass = dict(_translate_argument(*argument) for argument in normalised)
    like = str(first_pass.get("like"))
    rate = first_pass.get("sample_rate")
    orthonormal = first_pass.get("kind") == "mfcc" and like != "tf.signal"
    translated: dict[str, Any] = {}
    for written, written_value in normalised:
        if written == "norm" and written_value != "slaney" and orthonormal:
            if written_value == "ortho":
                continue
            raise ValueError('the norm of MFCC is always "ortho"; the filters have mel_norm')
        if written == "dither":
            if written_value == 0:
                continue
            raise ValueError(
                "dither is random noise for training, which no module adds: set it to 0"
            )
        key, value = _translate_argument(written, written_value)
        if written in _DURATIONS.get(like, ()):
            key, unit, rounding = _DURATIONS[like][written]
            if _is_number(written_value) and _is_number(rate):
                value = _to_count(written_value * unit * first_pass["sample_rate"], rounding)
        if key == "high" and like == "kaldi" and _is_number(value) and _is_number(rate):
            # In Kaldi, a limit of 0 or less is an offset from half the sample rate.
            value = value if value > 0 else value + first_pass["sample_rate"] / 2
        if key in translated:
            raise ValueError(f"{key[:80]} is given twice, once as {written[:80]}")
        translated[key] = _as_tuple(value) if key in _LIST_KEYS else value
    return translated


def default_window_and_hop(like: str, rate: float) -> dict[str, int]:
    """Return the default window and hop of the library `like`, in samples at `rate` hertz.

    The result is empty unless that library defines them as durations.
    """
    durations = _DURATIONS.get(like, {}).values()
    return {
        key: _to_count(_DEFAULT_SECONDS[key] * rate, rounding) for key, _, rounding in durations
    }


def _to_count(exact: float, rounding: float) -> int:
    """Add `rounding` and round down; a float error just below a whole number is removed first."""
    return floor(round(exact, 6) + rounding)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and abs(value) < _MAX_NUMBER


def _as_tuple(value: Any) -> Any:
    """Return a list, or an array of NumPy, as a tuple."""
    value = value.tolist() if hasattr(value, "tolist") else value
    return tuple(value) if isinstance(value, list) else value


def _respell(value: Any) -> Any:
    return _SPELLINGS.get(value.lower(), value.lower()) if isinstance(value, str) else value


def _translate_argument(key: str, value: Any) -> tuple[str, Any]:
    """Return the features file's key and value for one argument of an audio library."""
    if key == "window" and isinstance(value, str) and value.isalpha():  # librosa's meaning
        return "window_function", value
    if isinstance(value, str | bool | None) and (key, value) in _TRANSLATED_PAIRS:
        return _TRANSLATED_PAIRS[key, value]
    return _OUR_KEY_BY_LIBRARY_NAME.get(key, key), value
