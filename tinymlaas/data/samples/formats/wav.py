"""Finds the samples of an uncompressed WAV file, and mends what loggers get wrong in its header.

libsndfile converts them. It is given only the samples, so it parses no header outside the sandbox,
and any part of a long file can be read alone.
The layout is that of Microsoft's RIFF specification, of WAVEFORMATEXTENSIBLE, and of RF64.
"""

from __future__ import annotations

import io
import re
import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.file_types import SeekableFile
from tinymlaas.models.arrays import Array

if TYPE_CHECKING:
    from soundfile import SoundFile

_PCM = 1
_FLOAT = 3
_EXTENSIBLE = 0xFFFE
# libsndfile's names for the uncompressed codecs, by the header's number and the bytes of a sample.
_SUBTYPES = {
    _PCM: {1: "PCM_U8", 2: "PCM_16", 3: "PCM_24", 4: "PCM_32"},
    _FLOAT: {4: "FLOAT", 8: "DOUBLE"},
    6: {1: "ALAW"},
    7: {1: "ULAW"},
}
# The codec, the channels, the rate, the bytes of a second and of a frame, and the bits of a sample.
_FORMAT = struct.Struct("<HHIIHH")
_CHUNK = struct.Struct("<4sI")  # its name, and its length without the padding to an even one
# In RF64, this length means that the real one is in the ds64 chunk.
_SEE_DS64 = 0xFFFFFFFF
_MAX_CHUNKS = 1000  # before the samples
_CHUNK_NAME = re.compile(rb"[A-Za-z_][A-Za-z0-9 ]{3}")
_AT_ONCE = 1 << 18  # samples of all channels
_MAX_CHANNELS = 1024  # as in libsndfile


@dataclass(frozen=True)
class Wav:
    """An open, uncompressed WAV file.

    Attributes:
        name: Its name, for messages.
        subtype: libsndfile's name for the kind of samples.
        width: The bytes that one sample takes.
        used_width: How many of these the header says are not padding.
        start: The offset in bytes of the first frame.
        frames: The number of frames, each with one sample for each channel.
    """

    file: SeekableFile
    name: str
    rate: int
    channels: int
    subtype: str
    width: int
    used_width: int
    start: int
    frames: int

    def read_mono(self, start: int, count: int) -> Array:
        """Return the mean of the channels of `count` frames from `start` on, from −1 to 1."""
        import soundfile

        frame_bytes = self.channels * self.width
        self.file.seek(self.start + start * frame_bytes)
        content = self.file.read(count * frame_bytes)  # each read of an excerpt begins anew
        if len(content) < count * frame_bytes:
            raise UsageError(f"{self.name} was changed while it was read: try again")
        padding_bytes = self.width - self.used_width
        if padding_bytes and any(any(content[x :: self.width]) for x in range(padding_bytes)):
            problem = f"it says {8 * self.used_width} bits, but the samples have more"
            raise _header_error(self.name, problem)
        with soundfile.SoundFile(
            io.BytesIO(content),
            samplerate=1,  # it changes no sample, and the library would refuse an absurd one
            channels=self.channels,
            subtype=self.subtype,
            endian="LITTLE",
            format="RAW",
        ) as sound:
            mono = read_mean(sound, count)
        if self.subtype in _SUBTYPES[_FLOAT].values() and not np.isfinite(mono).all():
            raise UsageError(f"{self.name}: the WAV file holds NaN or infinity. Export it again")
        return mono


def read_mean(sound: SoundFile, count: int) -> Array:
    """Return the mean of the channels of the next `count` frames, or of as many as there are."""
    mono = np.empty(count, np.float32)
    if sound.channels == 1:
        return mono[: sound.buffer_read_into(mono, "float32")]
    step = _AT_ONCE // sound.channels
    for first in range(0, count, step):
        frames = sound.read(min(step, count - first))
        with np.errstate(all="ignore"):
            mono[first : first + len(frames)] = frames.mean(axis=1)
        if len(frames) < step:
            return mono[: first + len(frames)]
    return mono


def open_uncompressed(file: SeekableFile, size: int, name: str) -> Wav | None:
    """Check the header of a WAV file of `size` bytes; return None if its samples are compressed.

    Raises:
        UsageError: it is damaged, or has no samples.
    """
    format_chunk, start, length = _find_samples(file, size, name)
    codec, channels, rate, byte_rate, block, bits = _FORMAT.unpack_from(format_chunk)
    if codec == _EXTENSIBLE:  # the real one begins its SubFormat GUID
        codec = int.from_bytes(format_chunk[24:26], "little")
    if codec not in _SUBTYPES:
        return None
    # The bits, the block size and the byte rate each give the size of a frame. Two must agree.
    used_width = -(-bits // 8)
    if bits and block != channels * used_width:
        if byte_rate == rate * channels * used_width:
            block = channels * used_width
        elif byte_rate != rate * block or block < channels * used_width or codec != _PCM:
            raise _header_error(
                name,
                f"{channels} × {bits} bits at {rate:,} Hz do not make frames of {block} bytes and "
                f"{byte_rate:,} bytes a second",
            )
    width = block // max(channels, 1)
    subtype = _SUBTYPES[codec].get(width)
    if not (rate and subtype) or block != channels * width or channels > _MAX_CHANNELS:
        raise UsageError(
            f"{name}: the WAV file is damaged: its format makes no sense. Export it again"
        )
    if length < block:
        raise UsageError(f"{name}: the WAV file holds no samples. Record it again")
    frames = length // block
    return Wav(file, name, rate, channels, subtype, width, used_width or width, start, frames)


def _find_samples(file: SeekableFile, size: int, name: str) -> tuple[bytes, int, int]:
    """Return the chunk with the format, and the offset and the true length of the samples."""
    offset = 12  # after "RIFF", a length and "WAVE"
    format_chunk = b""
    rf64_length = 0
    for _ in range(_MAX_CHUNKS):
        if offset + _CHUNK.size > size:
            break
        file.seek(offset)
        kind, length = _CHUNK.unpack(file.read(_CHUNK.size))
        offset += _CHUNK.size
        if kind == b"fmt ":
            earlier = format_chunk
            format_chunk = file.read(min(length, 40))  # the size of the extensible format
            if earlier and earlier != format_chunk:
                raise _header_error(name, "it describes two formats")
        elif kind == b"ds64":  # RF64's sizes: of the file, then of the samples
            rf64_length = int.from_bytes(file.read(min(length, 16))[8:], "little")
        elif kind == b"data" and len(format_chunk) >= _FORMAT.size:
            length = rf64_length if length == _SEE_DS64 else length
            if not length and _is_chunk(file.read(_CHUNK.size), size - offset):
                raise UsageError(f"{name}: the WAV file holds no samples. Record it again")
            # A recorder that was stopped, or wrote to a pipe, leaves 0 or too much here.
            return format_chunk, offset, min(length or size, size - offset)
        offset += length + length % 2
    raise UsageError(
        f"{name}: the WAV file is damaged or cut short: it has no samples. Export it again"
    )


def _is_chunk(start: bytes, room: int) -> bool:
    """Return whether these eight bytes begin a RIFF chunk that fits into `room` bytes."""
    return bool(_CHUNK_NAME.match(start)) and 8 + int.from_bytes(start[4:], "little") <= room


def _header_error(name: str, problem: str) -> UsageError:
    return UsageError(
        f"{name}: the WAV header contradicts itself: {problem}. Correct the program that wrote it, "
        "or import the file into an audio editor as raw data and save it again"
    )
