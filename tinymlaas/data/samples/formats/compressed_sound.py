"""Decodes compressed recordings, such as FLAC and Ogg, with libsndfile inside the sandbox."""

from __future__ import annotations

import io
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas import sandbox
from tinymlaas.contract.errors import one_line
from tinymlaas.data.samples.formats.wav import read_mean
from tinymlaas.models.arrays import Array
from tinymlaas.sandbox import inside
from tinymlaas.system import sandbox_choice
from tinymlaas.system.host import NeedsLinux, is_linux, system_name

MAX_BYTES = 256 << 20
MAX_SAMPLES = 1 << 28
"""The limit of one file in all its channels, since a few bytes can stand for hours of silence."""
_MAX_BATCH_FRAMES = 1 << 24
_MAX_PAGE_FRAMES = 1 << 20  # 255 packets of 4,096 frames
_UNKNOWN_LENGTH = (1 << 63) - 1  # libsndfile's count of frames for a file that states none
_TOO_LONG = f"has more than {MAX_SAMPLES:,} samples: cut it into parts, or convert it to WAV"


@dataclass(frozen=True)
class Decoded:
    """A file's header, and the mean of its channels in some frames; or the `problem` with it."""

    samples: Array
    rate: int = 0
    channels: int = 0
    frames: int = 0
    problem: str = ""


def decode(contents: Sequence[bytes], start: int, count: int, name: str) -> list[Decoded]:
    """Decode up to `count` frames from `start` on of the first file, which has this `name`.

    The same is done for the further `contents`, as long as the results take little memory.

    Raises:
        Failure: there is no sandbox, and the user has not chosen to go without.
    """
    if inside.is_in_job or sandbox_choice.is_disabled():
        return _decode_files(contents, start, count)
    if not is_linux():
        raise NeedsLinux(
            f"{name}: compressed sound is decoded in a sandbox, which {system_name()} lacks. "
            "Convert it to WAV. If you trust the file, you can instead set "
            f"{sandbox_choice.VARIABLE}=1"
        )
    return sandbox.call(
        _decode_files,
        contents,
        start,
        count,
        step=sandbox.WorkKind.INSPECT,
        what=f"decoding {name}" + (" or a file after it" if contents[1:] else ""),
        imports=("soundfile",),
    )


def _decode_files(contents: Sequence[bytes], start: int, count: int) -> list[Decoded]:
    import soundfile

    results = []
    frame_count = 0
    for content in contents:
        try:
            results.append(_decode_file(content, start, count))
        except soundfile.LibsndfileError as error:
            cause = one_line(error.error_string).removeprefix("Error : ").rstrip(".")
            results.append(_refuse(f"is damaged, or no recording that can be read ({cause})"))
        frame_count += len(results[-1].samples)
        if frame_count > _MAX_BATCH_FRAMES:
            break
    return results


def _decode_file(content: bytes, start: int, count: int) -> Decoded:
    import soundfile

    with soundfile.SoundFile(io.BytesIO(content)) as sound:
        if not sound.frames:
            return _refuse("holds no samples")
        if sound.frames == _UNKNOWN_LENGTH:
            return _decode_stream(content, start, count)
        if sound.frames * sound.channels > MAX_SAMPLES:
            return _refuse(_TOO_LONG)
        # libsndfile 1.2 seeks to a wrong place in the last page of Vorbis, so that is read through.
        position = min(start, max(sound.frames - _MAX_PAGE_FRAMES, 0))
        if position:
            sound.seek(position)
        if position < start:
            read_mean(sound, start - position)
        count = min(count, sound.frames - start)
        mono = read_mean(sound, count)
        if len(mono) < count or not np.isfinite(mono).all():
            return _refuse("is damaged or cut short")
        return Decoded(mono, sound.samplerate, sound.channels, sound.frames)


def _decode_stream(content: bytes, start: int, count: int) -> Decoded:
    """Decode a file that does not state its length, as FLAC from a pipe. It is read to its end."""
    import soundfile

    class Stream(soundfile.SoundFile):  # type: ignore[misc]
        def seekable(self) -> bool:
            """Keep soundfile from seeking after each read, which fails at an unknown end."""
            return False

    blocks = [np.empty(0, np.float32)]
    frames = 0
    with Stream(io.BytesIO(content)) as sound:
        while len(block := read_mean(sound, _MAX_PAGE_FRAMES)):
            # A part would keep its whole block in memory.
            blocks.append(block[max(start - frames, 0) : max(start + count - frames, 0)].copy())
            frames += len(block)
            if frames * sound.channels > MAX_SAMPLES:
                return _refuse(_TOO_LONG)
        mono = np.concatenate(blocks)
        if not frames or not np.isfinite(mono).all():
            return _refuse("is damaged or cut short")
        return Decoded(mono, sound.samplerate, sound.channels, frames)


def _refuse(problem: str) -> Decoded:
    return Decoded(np.empty(0, np.float32), problem=problem)
