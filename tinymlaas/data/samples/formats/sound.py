"""Opens recordings of sound, whatever their format, as one channel at any rate."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.file_types import SeekableFile
from tinymlaas.data.samples.formats import compressed_sound
from tinymlaas.data.samples.formats.compressed_sound import Decoded
from tinymlaas.data.samples.formats.wav import open_uncompressed
from tinymlaas.data.samples.resampling import Resampler
from tinymlaas.models.arrays import Array

_STEREO = 2
_MIN_AUDIO_RATE = 8000  # that of telephony, the lowest that sound is usually recorded at
_AT_ONCE = 1 << 21  # samples of all channels
# The compressed files that go into the sandbox together, since a call takes longer than a clip.
_MAX_BATCH_BYTES = 4 << 20
_MAX_BATCH_FILES = 1000
_SENT_BYTES_PER_FRAME = 8


def is_sound(start: bytes) -> bool:
    """Return whether a file with this beginning is a recording that can be read."""
    return file_types.SOUND.matches(start)


def is_sound_file(path: Path) -> bool:
    """Return whether there is such a recording at `path`."""
    try:
        with path.open("rb") as file:
            return is_sound(file_types.read_start(file))
    except OSError:
        return False


def check_channels(name: str, possible_axes: int, *, may_average: bool) -> None:
    """Refuse to average channels unasked that may be a sensor's axes; see `Sound.possible_axes`."""
    if possible_axes > 1 and not may_average:
        raise UsageError(about_file(name, Code.MANY_CHANNELS(channels=possible_axes)))


def resampled_note(rate: int, target_rate: float) -> str:
    """Return the note for a recording that was converted to the `target_rate`."""
    note = f"audio at {rate:,} Hz was resampled to {target_rate:,.10g} Hz"
    return note if rate > target_rate else f"{note}, and has nothing above {rate / 2:,.10g} Hz"


@dataclass(frozen=True)
class Sound:
    """An open recording.

    Attributes:
        name: Its name, for messages.
        rate: Its sample rate in hertz.
        channels: The number of its channels.
        frames: The number of its frames, each with one sample for each channel.
        read_mono: Given a first frame and a count, returns the mean of the channels, from −1 to 1.
        block_frames: If it is compressed, the fewest frames that are worth decoding at once.
    """

    name: str
    rate: int
    channels: int
    frames: int
    read_mono: Callable[[int, int], Array]
    block_frames: int = 0

    @property
    def possible_axes(self) -> int:
        """The number of its channels, or 1 if they are ordinary stereo sound."""
        return 1 if self.channels == _STEREO and self.rate >= _MIN_AUDIO_RATE else self.channels

    def read_resampled(self, rate: float | None = None, max_samples: int | None = None) -> Array:
        """Return up to `max_samples` of mono audio, resampled to `rate` if it is given.

        Raises:
            UsageError: the samples are damaged or would be too many, or see `Resampler`.
        """
        if rate in (None, self.rate) and self.frames * self.channels <= _AT_ONCE:
            return self.read_mono(0, min(self.frames, max_samples or self.frames))
        resampler = Resampler(self.rate, self.rate if rate is None else rate, self.name)
        total = resampler.out_length(self.frames)
        total = min(total, max_samples or total)
        # A small file that states a low rate would otherwise fill the memory.
        if total > max(self.frames, compressed_sound.MAX_SAMPLES):
            raise UsageError(
                f"{self.name}: would have more than {compressed_sound.MAX_SAMPLES:,} samples once "
                f"it is resampled from {self.rate:,} Hz: cut it into parts"
            )
        step = min(resampler.out_length(_AT_ONCE // self.channels), _AT_ONCE)
        blocks = [
            resampler.resample_range(self.read_mono, self.frames, first, min(step, total - first))
            for first in range(0, total, step)
        ]
        return np.concatenate(blocks) if blocks[1:] else blocks[0]


def read_sound(
    file: SeekableFile, size: int, name: str, decode_start: Callable[[bytes], Decoded] | None = None
) -> Sound:
    """Read the header of a recording of `size` bytes.

    If it is compressed, `decode_start` may supply the header and the first samples.

    Raises:
        UsageError: it is no recording, is damaged, or is too long.
    """
    start = file_types.read_start(file)
    if not is_sound(start):
        raise UsageError(f"{name}: is not {file_types.SOUND.name}. Convert it to WAV")
    if file_types.WAV.matches(start) and (wav := open_uncompressed(file, size, name)):
        return Sound(name, wav.rate, wav.channels, wav.frames, wav.read_mono)
    if size > compressed_sound.MAX_BYTES:
        raise UsageError(
            f"{name}: is compressed, and larger than {compressed_sound.MAX_BYTES >> 20} MiB: cut "
            "it into parts, or convert it to WAV"
        )
    file.seek(0)
    content = file.read(size)

    head = _check_decoded(
        decode_start(content)
        if decode_start
        else compressed_sound.decode([content], 0, 0, name)[0],
        name,
    )
    reader = _BlockReader(content, name, head)
    return Sound(name, head.rate, head.channels, head.frames, reader.read_mono, reader.block_frames)


def _check_decoded(decoded: Decoded, name: str) -> Decoded:
    if decoded.problem:
        raise UsageError(f"{name}: {decoded.problem}")
    return decoded


class _BlockReader:
    """Decodes a compressed recording in blocks, and keeps the last one.

    The whole file goes into the sandbox for each block. So blocks grow with the file, which keeps
    the time for reading it from start to end in proportion to its length.
    """

    def __init__(self, content: bytes, name: str, head: Decoded) -> None:
        self._content = content
        self._name = name
        self._block = head.samples
        self._first = 0
        self._was_read = False
        self.block_frames = len(content) // _SENT_BYTES_PER_FRAME + 1

    def read_mono(self, first: int, count: int) -> Array:
        """Return `count` frames from `first` on; see `Sound`."""
        if not self._first <= first <= self._first + len(self._block) - count:
            # A caller that has not come back may want no more than this.
            frames = max(count, self.block_frames, _AT_ONCE) if self._was_read else count
            (decoded,) = compressed_sound.decode([self._content], first, frames, self._name)
            self._block = _check_decoded(decoded, self._name).samples
            self._first = first
        self._was_read = True
        samples = self._block[first - self._first :][:count]
        # A part would keep its whole block in memory.
        return samples if len(samples) == len(self._block) else samples.copy()


class SoundFiles:
    """Opens recordings in a known order, so that compressed ones can be decoded in batches."""

    def __init__(self, paths: Iterable[Path] = (), *, reads_samples: bool = True) -> None:
        """Prepare to open the `paths`; without `reads_samples`, only for their headers."""
        self._following = dict(pairwise(dict.fromkeys(paths)))
        self._count = _AT_ONCE if reads_samples else 0
        self._batch = dict[Path, Decoded]()
        # The last file, if it is compressed. It is opened again for each of its takes.
        self._last_compressed = dict[tuple[Path, str], Sound]()

    @contextmanager
    def open(self, path: Path, name: str | None = None) -> Iterator[Sound]:
        """Open the recording at `path`, which messages may call by another `name`.

        Raises:
            UsageError: it cannot be read.
        """
        label = name or str(path)
        if (path, label) in self._last_compressed:
            yield self._last_compressed[path, label]
            return
        try:
            with path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                sound = read_sound(file, size, label, lambda data: self._decode(path, data, label))
                self._last_compressed = {(path, label): sound} if sound.block_frames else {}
                yield sound
        except OSError as error:
            reason = error.strerror or error
            raise UsageError(
                f"cannot read the recording {path}: {reason}. Check the path and its permissions"
            ) from None

    def _decode(self, path: Path, content: bytes, name: str) -> Decoded:
        if path not in self._batch:
            contents = {path: content} | self._read_following(path)
            results = compressed_sound.decode([*contents.values()], 0, self._count, name)
            self._batch = dict(zip(contents, results, strict=False))
        return self._batch[path]

    def _read_following(self, path: Path) -> dict[Path, bytes]:
        """Return the content of as many files after `path` as fit into a batch."""
        contents = dict[Path, bytes]()
        room = _MAX_BATCH_BYTES
        with suppress(OSError):  # opening it says why
            while (later := self._following.get(path)) and len(contents) < _MAX_BATCH_FILES:
                if (room := room - later.stat().st_size) < 0:
                    break
                contents[later] = later.read_bytes()
                path = later
        return contents


def open_sound(path: Path, name: str | None = None) -> AbstractContextManager[Sound]:
    """Open one recording; see `SoundFiles.open`."""
    return SoundFiles(reads_samples=False).open(path, name)
