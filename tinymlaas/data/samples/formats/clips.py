"""Presents sound files as a model's samples: at its rate, and cut into its clips or hops.

A clip is one whole input of a model. A stream instead takes a hop in each call: the new audio
samples, by which it slides its window. A front end is a module's own feature extraction.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples.formats.sound import Sound, resampled_note
from tinymlaas.data.samples.naming import ANONYMOUS, FOLDERS_NAME_CLASSES, LABELS
from tinymlaas.data.samples.resampling import Resampler
from tinymlaas.data.user_files.npz import ArrayHeader, Npz
from tinymlaas.models.arrays import Array

RATE = "wav_sample_rate"
"""The ``.npz`` array with the sample rate, which marks the file as int16 audio recordings."""
LENGTHS = "wav_lengths"
"""The array with the length of each of these recordings, unless they are all alike."""
_MAX_FILES = 1 << 22
# Without a front end, audio within this share of the wanted rate is not resampled.
_RATE_TOLERANCE = 0.02


@dataclass(frozen=True)
class CutSettings:
    """How recordings are cut: into the hops of a window, or else into clips.

    Attributes:
        window: The window of a streaming module, if it has one.
        limit: The largest number of a folder's files, or of one file's hops or clips.
        first: The number of the hop or clip at which reading one file begins.
        at_once: About how many of that file's samples are read; None for all.
        stream: Whether the module is a stream, which takes hops even without a window.
        aligned: Whether silence is put before a file so that it ends with a hop, as a folder's
            files do.
        padded: Whether that silence is put after it.
        rate: The exact rate in hertz at which audio is played, if the user gave one.
        for_events: Whether logs are played for a detector, which also hears what has no label.
    """

    window: Window | None = None
    limit: int | None = None
    first: int = 0
    at_once: int | None = None
    stream: bool = False
    aligned: bool = False
    padded: bool = False
    rate: float | None = None
    for_events: bool = False


class Clips(ABC):
    """Audio recordings presented as an array of `count` clips of `length` samples each.

    `fit_to_input` adapts them to a model. `starts` are the rows at which the files of a folder
    begin. `total` counts the rows in all parts of one file. `unlabelled` is the explanation to show
    if the labels prove unusable. `ANONYMOUS` names the array that feeds a model's only input.
    """

    names: tuple[str, ...] = (ANONYMOUS,)
    remarks: tuple[str, ...] = ()
    unlabelled = ""
    starts: Array | None = None
    total = 0
    channels = 1  # those that may be a sensor's axes, as in `Sound.possible_axes`

    def __init__(self, name: str, rates: Sequence[int], count: int, length: int) -> None:
        """Store the audio file's `name` for messages, and the sample `rates` that occur in it."""
        self._name = name
        self._count = count
        self._length = length
        # One for each recorded rate. They change nothing until `fit_to_input` replaces them.
        self._resamplers = {rate: Resampler(rate, rate, name) for rate in rates}
        self._takes_int16 = False

    def fit_to_input(
        self,
        inputs: Sequence[TensorSpec],
        front_end: FrontEnd | None,
        target_rate: float | None,
        cut: CutSettings | None,
        *,
        is_raw_window: bool = False,
    ) -> None:
        """Resample and cut the audio to fit a model's input, and record notes for the user.

        `is_raw_window` is as in `ModelTensors`.

        Raises:
            UsageError: the model takes no audio, or there are several rates and it has none.
        """
        spec = inputs[0] if len(inputs) == 1 else None
        is_waveform = spec is not None and spec.size and spec.size == max(spec.shape, default=1)
        if spec is None or not is_waveform or (front_end and front_end.features.kind == "motion"):
            raise refuse_audio(self._name, front_end, is_raw_window=is_raw_window)
        rates = list(self._resamplers)
        cut = cut or CutSettings()
        if (target_rate := cut.rate or target_rate) is None:
            check_one_rate(self._name, rates)
            notes = [f"is recorded at {rates[0]:,} Hz; the model does not say its own rate"]
        else:
            close_rates = [
                rate for rate in rates if needs_no_resampling(rate, target_rate, front_end)
            ]
            other_rates = [
                rate for rate in rates if rate not in ([target_rate] if cut.rate else close_rates)
            ]
            self._resamplers |= {
                rate: Resampler(rate, target_rate, self._name) for rate in other_rates
            }
            notes = [resampled_note(rate, target_rate) for rate in other_rates]
        self._takes_int16 = spec.dtype is DType.INT16 and spec.quantization is None
        self._length = spec.size
        notes += self._plan_cuts(cut)
        self.remarks += tuple(about_file(self._name, text) for text in notes)

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type of the array of audio clips, without decoding them."""
        return ArrayHeader((self._count, self._length), np.dtype(np.float32), fortran=False)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the first `rows` audio clips, or None for any other array name."""
        if name != ANONYMOUS:
            return None
        clips = self._read_clips(self._count if rows is None else min(rows, self._count))
        return audio_to_int16(clips) if self._takes_int16 else clips

    @abstractmethod
    def _plan_cuts(self, cut: CutSettings) -> Iterator[str]:
        """Decide how the audio is cut into clips, and yield notes on that for the user."""

    @abstractmethod
    def _read_clips(self, count: int) -> Array:
        """Return the first `count` clips, with the shape (clips, audio samples)."""


class CutRecording(Clips):
    """One sound file, cut into a stream's hops or into clips, the last padded with silence."""

    def __init__(self, wav: Sound, length: int | None) -> None:
        """Cut a sound file into clips of `length` samples; without `length` it is one clip."""
        length = length or wav.frames
        super().__init__(wav.name, [wav.rate], -(-wav.frames // length), length)
        self._wav = wav
        self.channels = wav.possible_axes
        # The number of the first clip to read, and the samples of silence before the recording.
        self._first = 0
        self._silence = 0

    def _plan_cuts(self, cut: CutSettings) -> Iterator[str]:
        wav = self._wav
        length = self._length
        samples = self._resamplers[wav.rate].out_length(wav.frames)
        count, leftover = divmod(samples, length)
        if wav.channels > 1:
            yield f"its {wav.channels} channels were averaged"
        # Samples that do not fill a clip get silence before or after them, or else are dropped.
        if cut.aligned:
            count = count + bool(leftover)
            self._silence = -samples % length
        elif cut.window is None or cut.padded:
            count += bool(leftover)
            if count > 1 and length > 1:
                yield f"was cut into {count:,} clips of {length:,} samples"
            if leftover:
                yield f"{length - leftover:,} samples of silence were added at its end"
        elif not count:
            raise UsageError(
                f"{wav.name}: has {leftover:,} steps of time, and a hop takes {length:,}: it is "
                "too short for one call of the module. Give a longer recording"
            )
        elif leftover and count <= (cut.limit or count):
            yield f"its last {leftover:,} steps of time do not fill a hop"
        self.total = min(count, cut.limit or count)
        self._first = cut.first
        self._count = self.total - cut.first
        if cut.at_once is not None:
            # The clips in `at_once` samples of the file or of the resampled audio, if it has more.
            at_once = max(cut.at_once, wav.block_frames)
            clips_at_once = at_once * count // max(wav.frames * wav.channels, samples)
            self._count = min(self._count, max(clips_at_once, 1))

    def _read_clips(self, count: int) -> Array:
        wav = self._wav
        resampler = self._resamplers[self._wav.rate]
        # Positions count resampled samples, at first with the leading silence and then without.
        first = self._first * self._length
        sample_count = count * self._length
        leading_silence = max(self._silence - first, 0)
        first = max(first - self._silence, 0)
        available_count = min(
            sample_count - leading_silence, resampler.out_length(wav.frames) - first
        )
        samples = resampler.resample_range(wav.read_mono, wav.frames, first, available_count)
        return np.pad(
            samples, (leading_silence, sample_count - leading_silence - available_count)
        ).reshape(count, -1)


class Recordings(Clips):
    """A folder's sound files as `folders` packs them. Each is one clip, or some hops of a stream.

    The recordings are the rows of their array, or follow each other if that has one axis. Remarks
    count no files, so that they hold for any piece of a folder.
    """

    def __init__(
        self, file: Npz, name: str, remarks: tuple[str, ...], channels: int, left_out: LeftOut
    ) -> None:
        """Open a packed folder of sound files; raise `UsageError` if it is malformed."""
        self._file = file
        self.remarks = remarks
        self.channels = channels
        self.left_out = left_out
        self._rates, self._lengths, self._offsets = _read_recording_index(file, name)
        rates = np.unique(self._rates).tolist()
        count = len(self._lengths)
        super().__init__(name, rates, count, int(self._lengths.mean()))
        self._hops: Array | None = None  # of each recording, for a stream
        self.names = tuple(
            array_name for array_name in file.names if array_name not in (RATE, LENGTHS)
        )
        if LABELS in file.names and file.head(LABELS).dtype.kind == "U":
            self.unlabelled = FOLDERS_NAME_CLASSES

    def head(self, name: str) -> ArrayHeader:
        """Return the shape and type of the audio or label array, without reading it."""
        if name == ANONYMOUS:
            return super().head(name)
        head = self._file.head(name)
        if self._hops is None or head.shape[:1] != self._lengths.shape:
            return head
        return ArrayHeader((self._count, *head.shape[1:]), head.dtype, head.fortran)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the audio clips or their labels. Each hop has the label of its recording."""
        if name == ANONYMOUS:
            return super().get(name, rows)
        array = self._file.get(name, rows if self._hops is None else None)
        if self._hops is None or array is None or array.shape[:1] != self._lengths.shape:
            return array
        return array[: len(self._hops)].repeat(self._hops, axis=0)[:rows]

    def _plan_cuts(self, cut: CutSettings) -> Iterator[str]:
        length = self._length
        pairs = zip(self._rates.tolist(), self._lengths.tolist(), strict=True)
        lengths = np.array([self._resamplers[rate].out_length(n) for rate, n in pairs])[: cut.limit]
        if cut.window is None and not cut.stream:
            self.starts = np.arange(len(lengths))
            if lengths.max() > length:
                yield f"longer recordings were cut after {length:,} samples"
            if lengths.min() < length:
                yield f"shorter recordings were filled with silence to {length:,} samples"
            return
        # A stream gets each recording in whole hops, and at least a window of them. Only its
        # output for the last hop is scored.
        self._hops = np.maximum(-(-lengths // length), cut.window.hops if cut.window else 1)
        self.starts, self._count = self._hops.cumsum() - self._hops, int(self._hops.sum())
        yield Code.JUDGED_AT_END()
        if cut.window and lengths.min() < cut.window.length:
            yield (
                f"recordings shorter than the window of {cut.window.length:,} samples had silence "
                "put before them"
            )

    def _read_clips(self, count: int) -> Array:
        all_audio = np.asarray(self._file.get(ANONYMOUS)).ravel()
        clips = np.zeros((self._count if self._hops is not None else count, self._length), "f4")
        if self._hops is None:
            for number, row in enumerate(clips):
                samples = self._read_recording(all_audio, number, self._length)
                row[: len(samples)] = samples
        else:
            for number, end in enumerate(self._hops.cumsum() * self._length):
                samples = self._read_recording(all_audio, number, end)
                # A recording ends with its last hop, so the silence comes before it.
                clips.reshape(-1)[end - len(samples) : end] = samples
        clips /= 32768
        return clips[:count]

    def _read_recording(self, steps: Array, number: int, max_samples: int) -> Array:
        """Return up to `max_samples` of one audio recording, resampled to the model's rate."""
        recording = steps[self._offsets[number] :][: self._lengths[number]]
        resampler = self._resamplers[int(self._rates[number])]
        count = min(resampler.out_length(len(recording)), max_samples)
        return resampler.resample_range(
            lambda start, size: recording[start : start + size], len(recording), 0, count
        )


def _read_recording_index(file: Npz, name: str) -> tuple[Array, Array, Array]:
    """Return the rate, the length and the first sample of each recording in a packed folder."""
    format_error = UsageError(
        f"{name}: '{RATE}' must be one integer, beside int16 clips in '{ANONYMOUS}'; or it and "
        f"'{LENGTHS}' have a positive integer for each clip. Save the file again in that form"
    )

    def integers(array: str) -> Array:
        head = file.head(array)
        if head.dtype.kind != "i" or len(head.shape) > 1 or head.bytes > 8 * _MAX_FILES:
            raise format_error
        values = np.asarray(file.get(array), np.int64).reshape(-1)
        if not values.size or values.min() < 1 or values.max() >= 1 << 32:
            raise format_error
        return values

    head = file.head(ANONYMOUS) if ANONYMOUS in file.names else None
    if head is None or head.dtype != np.int16 or not head.bytes:
        raise format_error
    rates = integers(RATE)
    lengths = integers(LENGTHS) if LENGTHS in file.names else None
    # The recordings are either padded rows, or follow each other in a flat array.
    if len(head.shape) == 2 and head.shape[0] <= _MAX_FILES:
        count, width = head.shape
        lengths = np.full(count, width) if lengths is None else lengths
        if len(lengths) != count or lengths.max() > width:
            raise format_error
        offsets = np.arange(count) * width
    elif lengths is not None and head.shape == (lengths.sum(),):
        offsets = lengths.cumsum() - lengths
    else:
        raise format_error
    if len(rates) not in (1, len(lengths)):
        raise format_error
    return np.broadcast_to(rates, lengths.shape), lengths, offsets


def needs_no_resampling(rate: int, target_rate: float, front_end: FrontEnd | None) -> bool:
    """Return whether audio at `rate` needs no resampling for a module that takes `target_rate`."""
    # --rate is also a budget of time, which users round.
    return abs(rate - target_rate) <= (0 if front_end else _RATE_TOLERANCE * target_rate)


def check_one_rate(name: str, rates: Sequence[int]) -> None:
    """Refuse recordings of several `rates`, for a model that does not say which one it takes."""
    if len(rates) > 1:
        raise UsageError(
            f"{name}: the recordings have different rates, such as {rates[0]:,} and {rates[-1]:,} "
            "Hz, and the model does not say its own. Convert them, as with 'sox IN.wav -r RATE "
            "OUT.wav'"
        )


def audio_to_int16(audio: Array) -> Array:
    """Return audio from −1 to 1 as int16."""
    return np.asarray(np.round(audio.clip(-1, 32767 / 32768) * 32768), np.int16)


def refuse_audio(name: str, front_end: FrontEnd | None, *, is_raw_window: bool) -> UsageError:
    """Return the error for the sound `name`, if the model does not take one channel of audio."""
    if is_raw_window or (front_end is not None and front_end.features.kind == "motion"):
        return UsageError(
            f"{name}: is audio, but the model takes a sensor's readings. Give logs of that sensor, "
            "such as CSV files"
        )
    return UsageError(
        f"{name}: is audio, but the model does not take one channel of audio. If its input is "
        "features, compile it with --features FILE.toml"
    )
