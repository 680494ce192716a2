"""Reads WAV files as recorders save them: PCM of 8 to 32 bits or floats, plain or extensible.

The layout is that of Microsoft's RIFF specification, of WAVEFORMATEXTENSIBLE, and of RF64.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.models.arrays import Array
from tinymlaas.samples import file_types
from tinymlaas.samples.resampling import Resampler

STEREO = 2
# The header's codes for the formats of samples. `_WIDTHS` has the valid bytes per sample.
_PCM = 1
_FLOAT = 3
_EXTENSIBLE = 0xFFFE
_WIDTHS = {_PCM: (1, 2, 3, 4), _FLOAT: (4, 8)}
_CODECS = {2: "ADPCM", 6: "A-law", 7: "µ-law", 0x11: "ADPCM", 0x55: "MP3"}
# In RF64, this length means that the real one is in the ds64 chunk.
_SEE_DS64 = 0xFFFFFFFF
_MAX_CHUNKS = 1000  # before the samples
_CHUNK_NAME = re.compile(rb"[A-Za-z_][A-Za-z0-9 ]{3}")
_AT_ONCE = 1 << 18  # frames


class _SeekableFile(Protocol):
    def read(self, size: int, /) -> bytes: ...

    def seek(self, offset: int, /) -> int: ...


def is_wav(start: bytes) -> bool:
    """Return whether a file with this beginning is a WAV file."""
    return file_types.WAV.matches(start)


def is_wav_file(path: Path) -> bool:
    """Return whether a WAV file can be read at `path`."""
    try:
        with path.open("rb") as file:
            return is_wav(file.read(12))
    except OSError:
        return False


def check_channels(name: str, channels: int, *, may_average: bool) -> None:
    """Refuse to average more than two `channels` unasked: they may be the axes of a sensor."""
    if channels > STEREO and not may_average:
        raise UsageError(about_file(name, Code.MANY_CHANNELS(channels=channels)))


def resampled_note(rate: int, target_rate: float) -> str:
    """Return the note for a recording that was converted to the `target_rate`."""
    note = f"audio at {rate:,} Hz was resampled to {target_rate:,.10g} Hz"
    return note if rate > target_rate else f"{note}, and has nothing above {rate / 2:,.10g} Hz"


@dataclass(frozen=True)
class Wav:
    """An open WAV file.

    Attributes:
        file: The file to read from.
        name: Its name, for messages.
        rate: Its sample rate in hertz.
        channels: The number of its channels.
        width: The bytes that one sample takes.
        floats: Whether the samples are floats, and not integers.
        start: The offset in bytes of the first frame.
        frames: The number of frames, each with one sample for each channel.
        unused: How many of a sample's lowest bytes are padding.
    """

    file: _SeekableFile
    name: str
    rate: int
    channels: int
    width: int
    floats: bool
    start: int
    frames: int
    unused: int = 0

    @staticmethod
    def from_file(file: _SeekableFile, size: int, name: str) -> Wav:
        """Parse the header of a WAV file of `size` bytes.

        Raises:
            UsageError: it is no WAV file, is damaged, or is compressed.
        """
        file.seek(0)
        if not is_wav(file.read(12)):
            raise UsageError(f"{name}: is not a WAV file")
        # Chunks follow the 12 bytes of the RIFF header. Each begins with 4 bytes of name and 4 of
        # length, and is padded to an even length.
        offset = 12
        format_chunk = b""
        rf64_length = 0
        for _ in range(_MAX_CHUNKS):
            if offset + 8 > size:
                break
            file.seek(offset)
            kind, length = struct.unpack("<4sI", file.read(8))
            offset += 8
            if kind == b"fmt ":
                earlier = format_chunk
                # The extensible format has 40 bytes, and the plain one 16.
                format_chunk = file.read(min(length, 40))
                if earlier and earlier != format_chunk:
                    raise _header_error(name, "it describes two formats")
            elif kind == b"ds64":  # RF64's sizes: of the file, then of the samples
                rf64_length = int.from_bytes(file.read(min(length, 16))[8:], "little")
            elif kind == b"data" and len(format_chunk) >= 16:
                length = rf64_length if length == _SEE_DS64 else length
                if not length and _is_chunk(file.read(8), size - offset):
                    raise UsageError(f"{name}: the WAV file holds no samples")
                # A recorder that was stopped, or wrote to a pipe, leaves 0 or too much here.
                return _parse_format(
                    file, name, format_chunk, offset, min(length or size, size - offset)
                )
            offset += length + length % 2
        raise UsageError(f"{name}: the WAV file is damaged or cut short: it has no samples")

    def mono_blocks(
        self, rate: float | None = None, max_samples: int | None = None
    ) -> Iterator[Array]:
        """Yield up to `max_samples` of mono audio in blocks, resampled to `rate` if it is given.

        Raises:
            UsageError: the samples are damaged, or see `Resampler`.
        """
        resampler = Resampler(self.rate, self.rate if rate is None else rate, self.name)
        total = resampler.out_length(self.frames)
        total = min(total, max_samples or total)
        step = min(resampler.out_length(_AT_ONCE), _AT_ONCE)
        for first in range(0, total, step):
            yield resampler.resample_range(
                self.read_mono, self.frames, first, min(step, total - first)
            )

    def read_mono(self, start: int, count: int) -> Array:
        """Return the mean of the channels of `count` frames from `start` on, from −1 to 1."""
        mono = np.empty(count, np.float32)
        frame_bytes = self.channels * self.width
        self.file.seek(self.start + start * frame_bytes)
        content = self.file.read(
            count * frame_bytes
        )  # each read of an excerpt begins the work again
        if (
            frame_bytes == self.width == 2
            and not self.unused
            and len(content) == count * frame_bytes
        ):
            # The usual format, mono with 16 bits, needs no mean and has no NaN.
            np.multiply(np.frombuffer(content, "<i2"), np.float32(2**-15), out=mono)
            return mono
        for first in range(0, count, _AT_ONCE):
            part = mono[first : first + _AT_ONCE]
            data = content[first * frame_bytes : (first + _AT_ONCE) * frame_bytes]
            with np.errstate(all="ignore"):
                part[:] = self._decode(data).reshape(-1, self.channels).mean(axis=1, dtype="f8")
        if not np.isfinite(mono).all():
            raise UsageError(f"{self.name}: the WAV file holds NaN or infinity")
        return mono

    def _decode(self, data: bytes) -> Array:
        """Return the samples in `data` as floats from −1 to 1. Those of 8 bits are unsigned."""
        if self.floats:
            return np.frombuffer(data, f"<f{self.width}")
        if self.width == 1:
            return np.frombuffer(data, np.uint8) / 128 - 1
        # Put each sample into the upper bytes of an int32, which keeps its sign at any width.
        words = np.zeros((len(data) // self.width, 4), np.uint8)
        words[:, 4 - self.width :] = np.frombuffer(data, np.uint8).reshape(-1, self.width)
        if words[:, 4 - self.width : 4 - self.width + self.unused].any():
            bits = 8 * (self.width - self.unused)
            raise _header_error(self.name, f"it says {bits} bits, but the samples have more")
        return words.view("<i4") / 2**31


@contextmanager
def open_wav(path: Path, name: str | None = None) -> Iterator[Wav]:
    """Open the WAV file at `path`, which messages may call by another `name`.

    Raises:
        UsageError: it cannot be read.
    """
    try:
        with path.open("rb") as file:
            yield Wav.from_file(file, path.stat().st_size, name or str(path))
    except OSError as error:
        raise UsageError(f"cannot read the recording {path}: {error.strerror or error}") from None


def _parse_format(
    file: _SeekableFile, name: str, format_chunk: bytes, start: int, length: int
) -> Wav:
    """Check a "fmt " chunk, and return the file whose samples are `length` bytes from `start`."""
    # `block` is the header's BlockAlign: the bytes of one frame.
    codec, channels, rate, byte_rate, block, bits = struct.unpack_from("<HHIIHH", format_chunk)
    # The extensible format has the real codec in the first two bytes of its SubFormat GUID.
    if codec == _EXTENSIBLE and len(format_chunk) >= 26:
        (codec,) = struct.unpack_from("<H", format_chunk, 24)
    if codec not in _WIDTHS:
        raise UsageError(
            f"{name}: the WAV file is compressed ({_CODECS.get(codec, f'format {codec}')}): save "
            "it as PCM, as with 'sox IN.wav -e signed -b 16 OUT.wav'"
        )
    width = -(-bits // 8)
    if bits and block != channels * width:
        # The bits, the block size and the byte rate each give the size of a frame. Two must agree.
        if byte_rate == rate * channels * width:
            block = channels * width
        elif byte_rate != rate * block or block < channels * width or codec == _FLOAT:
            raise _header_error(
                name,
                f"{channels} × {bits} bits at {rate:,} Hz do not make frames of {block} bytes and "
                f"{byte_rate:,} bytes a second",
            )
    if not channels or not rate or block % channels or block // channels not in _WIDTHS[codec]:
        raise UsageError(f"{name}: the WAV file is damaged: its format makes no sense")
    if length < block:
        raise UsageError(f"{name}: the WAV file holds no samples")
    stored_width = block // channels
    unused = stored_width - width if bits else 0
    return Wav(
        file,
        name,
        rate,
        channels,
        stored_width,
        codec == _FLOAT,
        start,
        length // block,
        unused,
    )


def _is_chunk(start: bytes, room: int) -> bool:
    """Return whether these eight bytes begin a RIFF chunk that fits into `room` bytes."""
    return bool(_CHUNK_NAME.match(start)) and 8 + int.from_bytes(start[4:], "little") <= room


def _header_error(name: str, problem: str) -> UsageError:
    return UsageError(
        f"{name}: the WAV header contradicts itself: {problem}; correct the program that wrote it, "
        "or import the file into an audio editor as raw data and save it again"
    )
