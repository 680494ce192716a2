"""Divides a folder of sound files or pictures into batches that fit into memory."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from math import ceil
from pathlib import Path

import numpy as np

from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.contract.text import path_text
from tinymlaas.samples.folder_samples import AT_ONCE
from tinymlaas.samples.folders.sample_folders import (
    MAX_PICTURE_BYTES,
    Folder,
    PictureFolder,
    SoundEntry,
)
from tinymlaas.samples.formats.clips import RATE, CutSettings, check_one_rate
from tinymlaas.samples.formats.python_objects import encode_npz
from tinymlaas.samples.formats.sound import check_channels
from tinymlaas.samples.loading import LoadResult, load
from tinymlaas.samples.model_tensors import ModelTensors
from tinymlaas.samples.naming import ANONYMOUS, LABELS, OMISSIONS
from tinymlaas.samples.resampling import FILTER_REACH
from tinymlaas.user_files.excerpts import Excerpt, ExcerptReader

_SAMPLE_BYTES_AT_ONCE = 2 * AT_ONCE
_MARGIN = FILTER_REACH  # samples after a clip, which also show that the recording is longer


def split_sounds(folder: Folder, tensors: ModelTensors, cut: CutSettings) -> Iterator[Folder]:
    """Split the folder's sound files into unlabelled batches of about `AT_ONCE` samples.

    Unless the module is a stream, only the beginning of each file is read.
    """
    widest = max(folder.files, key=lambda file: file.channels)
    check_channels(path_text(widest.path), widest.channels, may_average=tensors.averages_channels)
    rate = tensors.audio_rate(cut)
    window = cut.window
    if rate is None:
        check_one_rate(folder.path.resolve().name, sorted({file.rate for file in folder.files}))
    # The audio samples that one inference needs, at the model's rate.
    needed = window.length if window else max((spec.size for spec in tensors.inputs), default=1)
    group = list[SoundEntry]()
    group_samples = 0.0
    for full_file in folder.files:
        ratio = full_file.rate / rate if rate else 1
        max_frames = (
            full_file.frames if window or cut.stream else ceil((needed + _MARGIN) * max(ratio, 1))
        )
        file = full_file._replace(frames=min(full_file.frames, max_frames))
        # A file counts with its length as read, as resampled or as padded, whichever is most.
        size = max(file.frames, file.frames / ratio, needed)
        if group and group_samples + size > AT_ONCE:
            yield replace(folder, files=group, labels=None, groups=None)
            group = []
            group_samples = 0
        group.append(file)
        group_samples += size
    yield replace(folder, files=group, labels=None, groups=None)


def split_pictures(folder: PictureFolder, tensors: ModelTensors) -> Iterator[PictureFolder]:
    """Split the folder's pictures into unlabelled batches of limited file and tensor size."""
    max_pictures = _SAMPLE_BYTES_AT_ONCE // max(tensors.sample_bytes, 1)
    group = list[tuple[Path, int]]()
    group_bytes = 0
    for file, size in folder.files:
        if group and (len(group) >= max_pictures or group_bytes + size > MAX_PICTURE_BYTES):
            yield replace(folder, files=group, labels=None, groups=None)
            group = []
            group_bytes = 0
        group.append((file, size))
        group_bytes += size
    yield replace(folder, files=group, labels=None, groups=None)


def load_class_labels(folder: Folder | PictureFolder, tensors: ModelTensors) -> LoadResult:
    """Map the labels of a folder's files to a module's class numbers, without reading the files.

    They are read together, since the classes that occur decide what their names mean. `load` does
    that work, so each label is paired with one sample of silence.

    Raises:
        UsageError: they are not the module's classes.
    """
    if folder.labels is None:
        return LoadResult([], None, [])
    if isinstance(folder, PictureFolder):
        tensors = replace(tensors, front_end=None, camera=None)
    rate = folder.files[0].rate if isinstance(folder, Folder) else 1
    rate = round(tensors.front_end.features.sample_rate) if tensors.front_end else rate
    silence = np.zeros((len(folder.labels), 1), np.int16)
    arrays = {ANONYMOUS: silence, RATE: rate, LABELS: folder.labels}
    file = Excerpt.whole(encode_npz(arrays | {OMISSIONS: folder.left_out.model_dump_json()}))
    stand_in_input = TensorSpec(name=ANONYMOUS, shape=(1,), dtype=DType.INT16)
    tensors = replace(tensors, inputs=[stand_in_input], quantised=None)
    loaded = load(ExcerptReader(file), folder.path.resolve().name, tensors)
    # For pictures, the first remark is about the stand-in's rate.
    return loaded if isinstance(folder, Folder) else replace(loaded, remarks=loaded.remarks[1:])
