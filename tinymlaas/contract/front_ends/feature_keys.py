"""Defines the settings of audio and motion features, and their defaults in each audio library.

The kind ``micro`` is the fixed-point audio front end of TensorFlow Lite Micro. The key ``like``
names the library that computed the features in training, whose defaults then apply.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, floor
from typing import Annotated, Any, Literal, get_args

from pydantic import Field, model_validator

from tinymlaas.contract.base import WHOLE, Model, omittable
from tinymlaas.contract.front_ends.feature_names import (
    THEIR_NAMES,
    default_window_and_hop,
    translate_keys,
)
from tinymlaas.contract.front_ends.sections import MAX_SECTIONS, Sections, find_filter_fault

Kind = Literal["spectrogram", "log-mel", "mfcc", "micro", "motion"]
Library = Literal[
    "librosa", "torchaudio", "tf.signal", "tf.raw_ops", "kaldi", "python_speech_features"
]

# Within these bounds, no sum of the fixed-point kernels overflows.
_Length = Annotated[int, WHOLE, Field(ge=4, le=4096)]
_Bands = Annotated[int, WHOLE, Field(ge=1, le=256)]
_Samples = Annotated[int, WHOLE, Field(ge=1, le=1 << 24)]
_Number = Annotated[float, Field(ge=-1e6, le=1e6)]
_Size = Annotated[float, Field(ge=0, le=1e6)]
_Positive = Annotated[float, Field(ge=1e-9, le=1e6)]
_Share = Annotated[float, Field(ge=0, le=1)]
_Section = tuple[Annotated[float, Field(ge=-1e30, le=1e30)], ...]
_Sections = Annotated[tuple[_Section, ...], Field(min_length=1, max_length=MAX_SECTIONS)]

# The keys that all kinds of features take, and those of each kind, separated by blanks.
_COMMON_KEYS = (
    "kind sample_rate window hop low high scale offset clip layout samples continuous remove_dc"
)
_AUDIO_KEYS = "mean std filter_sos filter_restarts"
_SPECTRUM_KEYS = (
    "like fft window_function periodic center pad preemphasis power log log_floor log_offset "
    "top_db relative arithmetic normalize full_scale subtract_mean deltas delta_window delta_axis "
    + _AUDIO_KEYS
)
_MEL_KEYS = f"{_SPECTRUM_KEYS} bands mel_scale mel_norm"
_KEYS_BY_KIND = {
    "spectrogram": _SPECTRUM_KEYS,
    "log-mel": _MEL_KEYS,
    "mfcc": f"{_MEL_KEYS} coefficients lifter energy energy_floor",
    "micro": "bands smoothing_bits even_smoothing odd_smoothing min_signal_remaining pcan "
    f"pcan_strength pcan_offset gain_bits scale_shift tables arithmetic {_AUDIO_KEYS}",
    "motion": "fft axes resolution log_floor arithmetic",
}
# The libraries that each kind may be `like`.
_LIBRARIES = {
    "spectrogram": ("librosa", "torchaudio", "tf.signal", "tf.raw_ops"),
    "log-mel": ("librosa", "torchaudio", "tf.signal", "kaldi", "python_speech_features"),
    "mfcc": get_args(Library),
}
# This table and the next are indexed by the library, or by the kind if it has no library.
_REQUIRED_KEYS = {
    "tf.raw_ops": ("window", "hop"),
    "tf.signal": ("window", "hop"),
    "motion": ("window", "axes", "resolution"),
}
_DEFAULTS: dict[str, dict[str, Any]] = {
    "librosa": {"fft": 2048, "hop": 512, "center": True, "mel_scale": "slaney", "mel_norm": True},
    "torchaudio": {"fft": 400, "center": True, "pad": "reflect"},
    "tf.signal": {"bands": 20, "low": 125.0, "high": 3800.0, "power": 1, "log": "ln"},
    "tf.raw_ops": {"bands": 40, "low": 20.0, "high": 4000.0, "power": 1, "log": "ln"},
    "kaldi": {
        **{"bands": 23, "low": 20.0, "window_function": "povey", "periodic": False, "log": "ln"},
        **{"preemphasis": 0.97, "remove_dc": True, "pad": "symmetric", "full_scale": 32768.0},
    },
    "python_speech_features": {
        **{"fft": 512, "bands": 26, "window_function": "rectangular", "periodic": False},
        **{"log": "ln", "preemphasis": 0.97, "full_scale": 32768.0},
    },
    "micro": {
        **{"window": 480, "hop": 160, "bands": 40, "low": 125.0, "high": 7500.0},
        **{"scale": 1 / 25.6, "arithmetic": "fixed"},
    },
    "motion": {"log": "log10", "log_floor": 1e-10},
}
_DEFAULT_COEFFICIENTS = {
    "librosa": 20,
    "torchaudio": 40,
    "tf.raw_ops": 13,
    "kaldi": 13,
    "python_speech_features": 13,
}
# The libraries whose MFCC have a lifter and an energy coefficient by default.
_LIBRARIES_WITH_LIFTER = ("kaldi", "python_speech_features")
# The last two are the epsilons of float32 and float64.
_LOG_FLOORS = {"tf.raw_ops": 1e-12, "kaldi": 2.0**-23, "python_speech_features": 2.0**-52}
_KEYS_NEEDING_WHOLE_CLIP = ("center", "top_db", "relative", "normalize", "subtract_mean")
MOMENTS = 2
"""The features of an axis of motion before its spectrum: mean and standard deviation."""


class Features(Model):
    """How features are computed from a sensor's samples; see docs/reference/front-ends.md.

    Lengths are in samples. A key that is left out has the default of the library that they are
    `like`. As in the libraries, ``top_db=None`` and ``mel_norm=None`` mean ``False``.
    """

    # Which features are computed.
    kind: Kind
    # In hertz.
    sample_rate: _Positive
    # The library that computed them in training, whose defaults apply.
    like: Library | None = omittable(None)
    # The samples of a frame.
    window: _Length | None = omittable(None)
    # The samples from one frame to the next.
    hop: _Samples | None = omittable(None)
    # The size of the FFT, in samples.
    fft: _Length | None = omittable(None)
    # The number of mel bands.
    bands: _Bands | None = omittable(None)
    # The number of MFCC that are kept.
    coefficients: _Bands | None = omittable(None)
    # The lowest frequency, in hertz.
    low: _Size | None = omittable(None)
    # The highest frequency, in hertz.
    high: _Size | None = omittable(None)
    # The weights of a frame's samples.
    window_function: Literal["hann", "hamming", "rectangular", "povey"] | None = omittable(None)
    # False for a symmetric window function.
    periodic: bool | None = omittable(None)
    # Whether frames are centred, by padding the clip.
    center: bool | None = omittable(None)
    # How the clip is padded.
    pad: Literal["constant", "reflect", "symmetric"] | None = omittable(None)
    # The share of the previous sample that is subtracted.
    preemphasis: Annotated[float, Field(ge=0, le=0.9999)] | None = omittable(None)
    # The exponent of the spectrum's magnitude.
    power: Literal[1, 2] | None = omittable(None)
    # The formula that converts hertz to mel.
    mel_scale: Literal["htk", "slaney"] | None = omittable(None)
    # Whether the mel filters have equal areas.
    mel_norm: bool | None = omittable(None)
    # The logarithm that is taken of max(energy + log_offset, log_floor).
    log: Literal["db", "ln", "log10", "none"] | None = omittable(None)
    # The lowest energy that the logarithm gets.
    log_floor: _Size | None = omittable(None)
    # Is added to the energy before the logarithm.
    log_offset: _Size | None = omittable(None)
    # How many decibels below a clip's maximum values may lie.
    top_db: Literal[False] | Annotated[float, Field(gt=0, le=300)] | None = omittable(None)
    # Whether the clip's maximum is subtracted.
    relative: bool | None = omittable(None)
    # For motion: the values in one reading.
    axes: Annotated[int, WHOLE, Field(ge=1, le=64)] | None = omittable(None)
    # For motion: one step of the sensor in the training data's unit, or one for each axis.
    resolution: _Positive | tuple[_Positive, ...] | None = omittable(None)
    # For micro: the fraction bits of the noise estimate.
    smoothing_bits: Annotated[int, WHOLE, Field(ge=6, le=14)] | None = omittable(None)
    # For micro: how fast the noise estimate of even bands follows the signal.
    even_smoothing: _Share | None = omittable(None)
    # For micro: the same for odd bands.
    odd_smoothing: _Share | None = omittable(None)
    # For micro: the share of the signal that noise reduction always leaves.
    min_signal_remaining: _Share | None = omittable(None)
    # For micro: whether per-channel amplitude normalisation (PCAN) is on.
    pcan: bool | None = omittable(None)
    # For micro: the exponent of PCAN's gain.
    pcan_strength: _Share | None = omittable(None)
    # For micro: is added to the noise estimate in that gain.
    pcan_offset: _Positive | None = omittable(None)
    # For micro: the fraction bits of that gain.
    gain_bits: Annotated[int, WHOLE, Field(ge=18, le=30)] | None = omittable(None)
    # For micro: the logarithm is multiplied by 2 to this power.
    scale_shift: Annotated[int, WHOLE, Field(ge=0, le=10)] | None = omittable(None)
    # For micro: whose tables are used.
    tables: Literal["tflm", "tensorflow"] | None = omittable(None)
    # The last step is scale × value + offset.
    scale: _Number | None = omittable(None)
    # See `scale`.
    offset: _Number | None = omittable(None)
    # The minimum and maximum that the result is kept within.
    clip: tuple[_Number, _Number] | None = omittable(None)
    # The order of the axes in the model's input.
    layout: Literal["frames-first", "bands-first"] | None = omittable(None)
    # The length of a clip.
    samples: _Samples | None = omittable(None)
    # Whether each call continues the one before.
    continuous: bool | None = omittable(None)
    # Whether the module computes the features in float or in fixed point.
    arithmetic: Literal["float", "fixed"] | None = omittable(None)
    # Divides the clip by its largest magnitude ("peak") or its largest sample ("max").
    normalize: Literal[False, "peak", "max"] | None = omittable(None)
    # The size of the loudest sample in the training code, such as 1 or 32768.
    full_scale: Annotated[float, Field(ge=1e-3, le=1e6)] | None = omittable(None)
    # Whether each frame's mean is removed.
    remove_dc: bool | None = omittable(None)
    # The parameter of the MFCC's liftering.
    lifter: Annotated[float, Field(ge=0, le=1000)] | None = omittable(None)
    # Whether the log energy replaces the first coefficient.
    energy: bool | None = omittable(None)
    # For Kaldi: the lowest value of that energy.
    energy_floor: _Size | None = omittable(None)
    # Whether each feature's mean over the clip is subtracted.
    subtract_mean: bool | None = omittable(None)
    # How many orders of differences in time are appended to each frame.
    deltas: Annotated[int, WHOLE, Field(ge=0, le=2)] | None = omittable(None)
    # The frames that a difference is computed from.
    delta_window: Annotated[int, WHOLE, Field(ge=3, le=31)] | None = omittable(None)
    # Where the model's input has the differences.
    delta_axis: Literal["features", "first", "last"] | None = omittable(None)
    # (value − mean) / std comes before `scale`; one number, or one for each feature of a frame.
    mean: _Number | tuple[_Number, ...] | None = omittable(None)
    # See `mean`.
    std: _Positive | tuple[_Positive, ...] | None = omittable(None)
    # For audio: a filter of the samples, as the rows that `scipy.signal.sosfilt` takes.
    filter_sos: _Sections | None = omittable(None)
    # Whether that filter began anew with each clip in training, or ran through whole recordings.
    filter_restarts: bool | None = omittable(None)

    @model_validator(mode="before")
    @classmethod
    def _translate_library_keys(cls, raw_fields: Any) -> Any:
        return translate_keys(raw_fields) if isinstance(raw_fields, dict) else raw_fields

    @model_validator(mode="after")
    def _check_consistency(self) -> Features:
        explicit_settings = self._explicit_settings()
        if unexpected := sorted(
            explicit_settings.keys() - {*_COMMON_KEYS.split(), *_KEYS_BY_KIND[self.kind].split()}
        ):
            raise ValueError(
                f"{unexpected[0]} is not a setting of the kind {self.kind}: "
                "remove it from the features"
            )
        libraries = _LIBRARIES.get(self.kind)
        if libraries and self.like not in libraries:
            *first, last = (f'"{name}"' for name in libraries)
            raise ValueError(
                "the features need the library that computed them in training; name it with like = "
                f"{', '.join(first)} or {last}"
            )
        if self.like != "kaldi" and self.energy_floor is not None:
            raise ValueError('energy_floor needs like = "kaldi": only Kaldi features have it')
        if self.filter_sos is None and self.filter_restarts is not None:
            raise ValueError("filter_restarts needs a filter: give filter_sos, or remove it")
        if self.filter_sos and (fault := find_filter_fault(self.filter_sos)):
            raise ValueError(fault)
        for key in _REQUIRED_KEYS.get(self.like or self.kind, ()):
            if key not in explicit_settings:
                raise ValueError(
                    f"{self.like or self.kind} needs the key {key} in the features file"
                )
        if isinstance(self.resolution, tuple) and len(self.resolution) != self.axes:
            raise ValueError(f"give one resolution, or one for each of the {self.axes} axes")
        if fault := self.definition.fault():
            raise ValueError(fault)
        return self

    def _explicit_settings(self) -> dict[str, Any]:
        return {key: value for key, value in self if value is not None}

    @property
    def definition(self) -> Definition:
        """These feature settings with all defaults filled in."""
        source = self.like or self.kind
        keys = self._defaults() | self._explicit_settings()
        # These describe the model's input, so a `Definition` does not have them.
        for key in ("layout", "samples", "delta_axis"):
            keys.pop(key, None)
        if isinstance(resolutions := self.resolution, tuple):
            all_equal = len(set(resolutions)) == 1
            keys |= (
                {"resolution": resolutions[0]}
                if all_equal
                else {"resolution": 1.0, "by_axis": resolutions}
            )
        window: int = keys.setdefault("window", keys.get("fft", 0))
        power_of_two = 1 << (window - 1).bit_length()
        keys.setdefault("fft", min(window, 32) if self.kind == "motion" else power_of_two)
        if (source, self.kind) == ("librosa", "spectrogram"):
            keys.setdefault("hop", window // 4)
        keys.setdefault("hop", window if self.kind == "motion" else window // 2)
        nyquist = self.sample_rate / 2
        keys.setdefault("high", floor(nyquist) if source == "torchaudio" else nyquist)
        decibels = keys.get("log", "db") == "db"
        if not keys.keys() & {"log_floor", "log_offset"}:
            if source in _LOG_FLOORS:
                keys["log_floor"] = _LOG_FLOORS[source]
            elif keys.get("log") != "none":
                keys |= {"log_floor": 1e-10} if decibels else {"log_offset": 1e-6}
        if decibels and (source == "librosa" or (source, self.kind) == ("torchaudio", "mfcc")):
            keys.setdefault("top_db", 80.0)
        if self.kind == "mfcc":
            bands = keys.get("bands", Definition.bands)
            keys.setdefault("coefficients", min(_DEFAULT_COEFFICIENTS.get(source, bands), bands))
        if source == "kaldi":
            keys["frame_preemphasis"] = keys.pop("preemphasis")
        if self.kind == "spectrogram":
            keys["bands"] = len(Definition(**keys).bins)
        return Definition(**keys)

    def _defaults(self) -> dict[str, Any]:
        source = self.like or self.kind
        keys = _DEFAULTS[source] | default_window_and_hop(source, self.sample_rate)
        if source == "librosa":
            keys["delta_window"] = 9
        if self.normalize:
            keys["full_scale"] = 1.0
        if self.kind == "mfcc" and source in _LIBRARIES_WITH_LIFTER:
            keys |= {"lifter": 22.0, "energy": True}
        if self.kind == "spectrogram":
            keys.pop("hop", None)
            keys |= {"low": 0.0, "high": self.sample_rate / 2, "log": "none"}
            keys["power"] = 2 if source == "torchaudio" else 1
        return keys


def known_keys() -> list[str]:
    """Return the keys of a features file, including the audio libraries' names for them."""
    return [*dict.fromkeys((*Features.model_fields, *THEIR_NAMES))]


@dataclass(frozen=True)
class Definition:
    """Feature settings with a value for every key; a `top_db` or `coefficients` of 0 is none.

    `resolution` is the scale of the module's input. If the axes differ, it is 1 and `by_axis` has
    theirs. Kaldi's pre-emphasis stays within each frame, and is `frame_preemphasis` here. The
    `bands` of a spectrogram are its bins.
    """

    # Which features are computed. `Features` explains the fields that have no comment here.
    kind: Kind
    # In hertz.
    sample_rate: float
    # The samples of a frame.
    window: int
    # The samples from one frame to the next.
    hop: int
    # The size of the FFT, in samples.
    fft: int
    # The highest frequency, in hertz.
    high: float
    like: Library | None = None
    # The number of mel bands, or a spectrogram's bins.
    bands: int = 128
    # The number of MFCC; 0 for none.
    coefficients: int = 0
    # The lowest frequency, in hertz.
    low: float = 0.0
    window_function: str = "hann"
    periodic: bool = True
    center: bool = False
    pad: str = "constant"
    preemphasis: float = 0.0
    power: int = 2
    mel_scale: str = "htk"
    mel_norm: bool = False
    log: str = "db"
    log_floor: float = 0.0
    log_offset: float = 0.0
    # How many decibels below a clip's maximum values may lie; 0 for no limit.
    top_db: float = 0.0
    relative: bool = False
    axes: int = 1
    # The scale of the module's input; 1 if the axes differ.
    resolution: float = 1 / 32768
    smoothing_bits: int = 10
    even_smoothing: float = 0.025
    odd_smoothing: float = 0.06
    min_signal_remaining: float = 0.05
    pcan: bool = True
    pcan_strength: float = 0.95
    pcan_offset: float = 80.0
    gain_bits: int = 21
    scale_shift: int = 6
    tables: str = "tflm"
    scale: float = 1.0
    offset: float = 0.0
    clip: tuple[float, float] | None = None
    continuous: bool = False
    arithmetic: str = "float"
    normalize: str | bool = False
    full_scale: float = 1.0
    remove_dc: bool = False
    # Kaldi's pre-emphasis, which stays within each frame.
    frame_preemphasis: float = 0.0
    lifter: float = 0.0
    energy: bool = False
    energy_floor: float = 0.0
    subtract_mean: bool = False
    deltas: int = 0
    delta_window: int = 5
    mean: float | tuple[float, ...] = 0.0
    std: float | tuple[float, ...] = 1.0
    # Each axis's resolution, if they differ.
    by_axis: tuple[float, ...] = ()
    filter_sos: Sections = ()
    filter_restarts: bool = True

    @property
    def resolutions(self) -> tuple[float, ...]:
        """The size of one integer step of the motion sensor on each axis, in the user's units."""
        return self.by_axis or (self.resolution,) * self.axes

    @property
    def span(self) -> int:
        """The audio samples that one frame covers: the FFT size in librosa and torchaudio.

        These two centre the window in the FFT. In other libraries it is the window's length.
        """
        return self.fft if self.like in ("librosa", "torchaudio") else self.window

    @property
    def padding(self) -> int:
        """The number of samples padded before an audio clip; except in Kaldi, also after it."""
        if self.center and self.like == "kaldi":
            return self.window // 2 - self.hop // 2
        return self.span // 2 if self.center else 0

    @property
    def start(self) -> int:
        """The offset of the first analysis window from the first sample of a clip or a call."""
        first = self.hop - self.span if self.continuous else -self.padding
        return first + (self.span - self.window) // 2

    @property
    def bins(self) -> range:
        """The bins of the FFT that are features of motion or of a spectrogram."""
        bins_per_hertz = self.fft / self.sample_rate
        # Rounding first keeps a float error from dropping a bin that lies exactly on a limit.
        first, last = (
            ceil(round(self.low * bins_per_hertz, 6)),
            floor(round(self.high * bins_per_hertz, 6)),
        )
        # Motion leaves out bin 0, since the mean is a feature of its own.
        return range(max(first, 1) if self.kind == "motion" else first, last + 1)

    @property
    def width(self) -> int:
        """The number of feature values in one frame."""
        if self.kind == "motion":
            return self.axes * (MOMENTS + len(self.bins))
        return self.plane * (1 + self.deltas)

    @property
    def plane(self) -> int:
        """The number of feature values in one frame of audio, not counting their deltas."""
        return self.coefficients or self.bands

    def frames(self, samples: int) -> int:
        """Return the number of feature frames computed from a clip of `samples` samples."""
        if self.continuous:
            return samples // self.hop
        if self.pad != "constant" and samples <= self.padding:
            return 0
        if self.center and self.like == "kaldi":
            return (samples + self.hop // 2) // self.hop if samples >= self.window else 0
        if self.like == "python_speech_features":  # it fills the last frame with zeros
            # Negating before and after the floor division makes it round up.
            return max(-((self.window - samples - 2 * self.padding) // self.hop), 0) + 1
        return max((samples + 2 * self.padding - self.span) // self.hop + 1, 0)

    @property
    def fewest_frames(self) -> int:
        """The minimum number of frames in a clip: librosa's deltas need a whole window."""
        return self.delta_window if self.deltas and self.like == "librosa" else 1

    def fault(self) -> str | None:
        """Return a message on feature settings that contradict each other, or None."""
        nyquist = self.sample_rate / 2
        motion = self.kind == "motion"
        whole_clip_advice = " and ".join(
            f"{key} = false" for key in _KEYS_NEEDING_WHOLE_CLIP if getattr(self, key)
        )
        window_may_exceed_fft = motion or self.like == "python_speech_features"
        lengths = {
            len(statistic) for statistic in (self.mean, self.std) if isinstance(statistic, tuple)
        }
        # Pairs of a condition and its message; the first that holds is reported.
        faults = (
            (
                not 4 <= self.window <= 4096 or self.hop < 1,
                f"give window and hop: at this rate they would be {self.window} and {self.hop}",
            ),
            (
                not window_may_exceed_fft and self.window > self.fft,
                f"window is longer than fft, {self.fft}",
            ),
            (motion and self.fft > self.window, "fft is longer than window"),
            (self.high > nyquist, f"high, {self.high:g} Hz, is above half the sample rate"),
            (self.low >= self.high, f"low must be below high, {self.high:g} Hz"),
            (
                (motion or self.kind == "spectrogram") and not self.bins,
                "no bin of the FFT lies between low and high",
            ),
            (
                self.coefficients > self.bands,
                f"coefficients must not exceed the number of bands, {self.bands}",
            ),
            (self.top_db and self.log != "db", 'top_db needs log = "db"'),
            (
                self.log == "none"
                and (self.coefficients or self.relative or self.deltas or self.subtract_mean),
                "mfcc, relative, deltas and subtract_mean need a logarithm: set log",
            ),
            (self.log == "none" and self.log_offset, "log_offset needs a logarithm: set log"),
            (
                self.energy and (self.top_db or self.relative),
                "energy cannot be combined with top_db or relative",
            ),
            (self.delta_window % 2 == 0, "delta_window counts frames on both sides: make it odd"),
            (
                lengths - {self.width},
                f"give one mean and one std, or one for each of a frame's {self.width} features",
            ),
            (
                self.continuous and self.deltas,
                "deltas need later frames, which a stream does not have yet: compute them inside "
                "the model",
            ),
            (self.clip and self.clip[0] >= self.clip[1], "write clip = [least, most]"),
            (
                self.kind == "micro" and self.arithmetic != "fixed",
                'the kind "micro" is always fixed point',
            ),
            (
                self.kind == "micro" and self.high >= nyquist,
                'the kind "micro" needs high below half the sample rate',
            ),
            (
                self.continuous and whole_clip_advice,
                "a stream has no whole clip to pad or to find the maximum of: "
                f"set {whole_clip_advice}, and train with that",
            ),
            (
                self.continuous and self.filter_sos and self.filter_restarts,
                "a stream's filter runs on from call to call, so its features differ from those "
                "of clips that were each filtered anew. Filter whole recordings before you cut "
                "them, train with that, and set filter_restarts = false",
            ),
        )
        return next((text for is_wrong, text in faults if is_wrong), None)
