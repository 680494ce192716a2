"""Packs a folder of sound files, pictures or sensors' logs into one samples file."""

from __future__ import annotations

import io
import wave
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.folders.sample_folders import (
    MAX_PICTURE_BYTES,
    AnyFolder,
    ArrayFolder,
    Folder,
    FolderChoice,
    LogFolder,
    PictureFolder,
    SoundEntry,
)
from tinymlaas.data.samples.formats.clips import LENGTHS, RATE, audio_to_int16
from tinymlaas.data.samples.formats.pictures import LEFT_OUT, NAMES, SIZES
from tinymlaas.data.samples.formats.python_objects import encode_npz
from tinymlaas.data.samples.formats.sound import SoundFiles
from tinymlaas.data.samples.loading import MAX_OUT_BYTES, MAX_SAMPLES_BYTES
from tinymlaas.data.samples.naming import (
    ANONYMOUS,
    CHANNELS,
    GROUPS,
    LABELS,
    NOTES,
    OMISSIONS,
    PICTURES,
)
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.data.samples.training_sets.packed_logs import pack_logs, pack_periods
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped
from tinymlaas.models.arrays import Array
from tinymlaas.system.inputs import read_input

AT_ONCE = 1 << 22
"""The samples of audio in a piece that is read or run at once: over four minutes at 16 kHz."""
CALIBRATION_SAMPLES = 1000
"""The samples of a large array or folder that a job gets: as many as the quantiser uses."""


def open_samples(
    path: Path,
    purpose: str,
    max_files: int | None = None,
    *,
    labelled: bool = True,
    spread: bool = False,
    classes: Sequence[str] | None = None,
    training: bool = False,
    pattern: str | None = None,
    index: IndexFile | None = None,
) -> UserFile:
    """Open the samples file at `path`, or pack the first `max_files` files of that folder as one.

    The folder may be zipped. Of a split data set, the part for testing is read, or that for
    `training`. For the other options see `FolderChoice`.

    Raises:
        UsageError: it cannot be read; or the folder has no samples, too many, or only some with a
            class.
    """
    with unpack_if_zipped(path) as folder:
        if not folder.is_dir() and index is None:
            return UserFile.at(path, purpose, MAX_SAMPLES_BYTES)
        choice = FolderChoice(most=max_files, labelled=labelled, spread=spread, classes=classes)
        choice = replace(choice, pattern=pattern, index=index)
        return pack_folder(open_folder(folder, purpose, choice, training=training))


def open_job_path(
    path: Path,
    *,
    is_data: bool,
    read_all: bool,
    classes: Sequence[str] | None,
    pattern: str | None,
    index: IndexFile | None = None,
) -> UserFile:
    """Open a job's ``--data``, or else its ``--calibration``; see `open_samples`.

    Without `read_all`, as many samples are taken as the quantiser uses.
    """
    return open_samples(
        path,
        "data" if is_data else "calibration file",
        None if read_all else CALIBRATION_SAMPLES,
        labelled=is_data,
        spread=True,
        classes=classes,
        training=not is_data,
        pattern=pattern,
        index=index if is_data else None,
    )


def pack_folder(folder: AnyFolder, *, padded: bool = True, pattern: str | None = None) -> UserFile:
    """Return the files of a `folder` as one ``.npz`` file.

    For `padded` see `_pack_sounds`, and for `pattern` see `pack_logs`.

    Raises:
        UsageError: a file cannot be read, or they are too large together.
    """
    if isinstance(folder, ArrayFolder):
        return folder.pack()
    if isinstance(folder, LogFolder):
        arrays = pack_logs(folder, pattern)
    elif isinstance(folder, Folder):
        arrays = _pack_sounds(folder, padded=padded)
    else:
        arrays = _pack_pictures(folder)
    truth = {LABELS: folder.labels, GROUPS: folder.groups}
    arrays |= {name: array for name, array in truth.items() if array is not None}
    if isinstance(folder, LogFolder):
        arrays |= pack_periods(folder.periods)
    arrays |= {NOTES: list(folder.notes)} if folder.notes else {}
    if folder.left_out and (folder.labels is not None or isinstance(folder, LogFolder)):
        arrays[OMISSIONS] = folder.left_out.model_dump_json()
    return UserFile.of(encode_npz(arrays), folder.path.resolve().name)


def _pack_sounds(folder: Folder, *, padded: bool) -> dict[str, Any]:
    """Return all recordings as the arrays that `Recordings` reads.

    The recordings are `padded` to rows of one length and one rate where these fit, as stored
    digests have them. Their own lengths are kept beside them.
    """
    lengths = np.array([file.frames for file in folder.files])
    rates = np.array([file.rate for file in folder.files])
    # Each audio sample takes two bytes.
    if 2 * lengths.sum() > MAX_OUT_BYTES:
        limit_text = f"as 16 bits, and up to {MAX_OUT_BYTES >> 20} MiB are read at once"
        raise UsageError(
            f"{folder.files[0].path}: is too long: cut it into parts; it takes "
            f"{2 * lengths.sum() >> 20:,} MiB {limit_text}"
            if len(lengths) == 1
            else f"{folder.path}: its {len(lengths):,} recordings take "
            f"{2 * lengths.sum() >> 20:,} MiB {limit_text}: give fewer here, and all to "
            "`tinymlaas run` without --sequence"
        )
    count = len(lengths)
    longest = lengths.max()
    # `np.ptp` is the largest value minus the smallest, so 0 means that all are equal.
    padded = padded and not np.ptp(rates) and 2 * count * longest <= MAX_OUT_BYTES
    steps = np.zeros((count, longest) if padded else lengths.sum(), np.int16)
    offsets = np.arange(count) * longest if padded else lengths.cumsum() - lengths
    sounds = SoundFiles(folder.paths)
    for file, offset in zip(folder.files, offsets.tolist(), strict=True):
        _read_recording_into(steps.reshape(-1)[offset : offset + file.frames], file, sounds)
    arrays: dict[str, Any] = {ANONYMOUS: steps, RATE: rates[0] if padded else rates}
    if not padded or np.ptp(lengths):
        arrays[LENGTHS] = lengths
    if (channels := max(file.channels for file in folder.files)) > 1:
        arrays[CHANNELS] = channels
    return arrays


def _pack_pictures(folder: PictureFolder) -> dict[str, Any]:
    """Return the folder's pictures as the arrays that `PictureFiles` reads."""
    if (total := sum(size for _, size in folder.files)) > MAX_OUT_BYTES:
        raise UsageError(
            f"{folder.path}: its {len(folder.files):,} pictures take {total >> 20:,} MiB, and up "
            f"to {MAX_OUT_BYTES >> 20} MiB are read at once. Give fewer or smaller ones here, and "
            "all to `tinymlaas run` without --sequence"
        )
    contents = [read_input(file, "picture", MAX_PICTURE_BYTES) for file, _ in folder.files]
    arrays: dict[str, Any] = {
        SIZES: np.array(list(map(len, contents)), np.int64),
        PICTURES: np.frombuffer(b"".join(contents), np.uint8),
        NAMES: [path_text(file.relative_to(folder.path).as_posix()) for file, _ in folder.files],
        LEFT_OUT: folder.skipped,
    }
    return arrays | (folder.annotations.pack(folder.paths) if folder.annotations else {})


def open_sound_part(file: SoundEntry, sounds: SoundFiles) -> UserFile:
    """Return a sound file, or the part of it that `file` stands for as a sound file of its own."""
    with sounds.open(file.path) as wav:
        if wav.frames == file.frames:
            return UserFile.at(file.path, "recording", MAX_SAMPLES_BYTES)
    steps = np.empty(file.frames, "<i2")
    _read_recording_into(steps, file, sounds)
    content = io.BytesIO()
    with wave.open(content, "wb") as part:
        part.setparams((1, steps.itemsize, file.rate, 0, "NONE", ""))
        part.writeframes(steps.tobytes())
    return UserFile.of(content.getvalue(), file.path.name)


def _read_recording_into(steps: Array, file: SoundEntry, sounds: SoundFiles) -> None:
    """Fill `steps` with the frames of a recording."""
    with sounds.open(file.path) as wav:
        if wav.frames < file.first + len(steps):
            raise UsageError(f"{file.path} was changed while it was read: try again")
        for first in range(0, len(steps), AT_ONCE):
            block = steps[first : first + AT_ONCE]
            block[:] = audio_to_int16(wav.read_mono(file.first + first, len(block)))
