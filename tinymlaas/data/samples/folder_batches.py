"""Opens the data that a module is run on; a folder of sounds or pictures in several batches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import ceil
from pathlib import Path

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.contract.text import path_text
from tinymlaas.data.evaluate.truth import join_truths
from tinymlaas.data.samples.folder_samples import (
    AT_ONCE,
    open_samples,
    open_sound_part,
    pack_folder,
)
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.folders.sample_folders import (
    MAX_PICTURE_BYTES,
    ArrayFolder,
    Folder,
    FolderChoice,
    LogFolder,
    PictureFolder,
    SoundEntry,
)
from tinymlaas.data.samples.formats.clips import RATE, CutSettings, check_one_rate
from tinymlaas.data.samples.formats.python_objects import encode_npz
from tinymlaas.data.samples.formats.sound import SoundFiles, check_channels
from tinymlaas.data.samples.groups import number_groups
from tinymlaas.data.samples.loading import LoadResult, Samples, load
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.module_samples import cut_settings, load_in_parts, load_module_samples
from tinymlaas.data.samples.naming import ANONYMOUS, LABELS, OMISSIONS
from tinymlaas.data.samples.resampling import FILTER_REACH
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader, UserFile
from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped

_SAMPLE_BYTES_AT_ONCE = 2 * AT_ONCE
_MARGIN = FILTER_REACH  # samples after a clip, which also show that the recording is longer


@dataclass(frozen=True)
class Batch:
    """A samples file of which a module is run on the first `limit` samples.

    `paths` are the files of a folder that were packed in it. For `aligned` see `CutSettings`.
    """

    manifest: ModuleManifest
    file: UserFile
    limit: int | None = None
    paths: Sequence[str] = ()
    aligned: bool = False

    def load(self, tensors: ModelTensors) -> Samples:
        """Return all samples at once; see `load_module_samples`."""
        return load_module_samples(
            self.manifest, self.file, tensors, self.limit, aligned=self.aligned
        )

    def load_in_parts(self, tensors: ModelTensors) -> Iterator[tuple[Samples, int]]:
        """Yield the samples in parts, each with the number of samples in all of them."""
        cut = cut_settings(self.manifest, self.limit, aligned=self.aligned)
        return load_in_parts(self.file, tensors, cut)


class FolderBatches:
    """A folder of sound files or pictures, divided into batches that fit into memory.

    `file_counts` has the number of files in each batch, and `paths` are all files in their order.
    """

    def __init__(
        self, folder: Folder | PictureFolder, manifest: ModuleManifest, tensors: ModelTensors
    ) -> None:
        """Divide the files and read their labels; raise `UsageError` if they do not suit."""
        self._folder = folder
        self._manifest = manifest
        self._sounds = SoundFiles(reads_samples=False)
        self._pieces: Sequence[Folder | PictureFolder] = (
            [*split_sounds(folder, tensors, cut_settings(manifest))]
            if isinstance(folder, Folder)
            else [*split_pictures(folder, tensors)]
        )
        self._classes = load_class_labels(folder, tensors)
        self.file_counts = [len(piece.files) for piece in self._pieces]
        self.paths = _list_paths(folder)

    def open_batch(self, number: int) -> Batch:
        """Read the files of the batch with this `number`, without their labels."""
        piece = self._pieces[number]
        if (recording := self._find_long_recording(piece)) is not None:
            return Batch(self._manifest, open_sound_part(recording, self._sounds), aligned=True)
        return Batch(self._manifest, pack_folder(piece, padded=False))

    def join_samples(self, batches: Sequence[Samples], call_counts: Sequence[int]) -> Samples:
        """Return the samples of all `batches` with their labels.

        `call_counts` has the number of samples in each, since the samples need not have been kept.
        """
        name = self._folder.path.resolve().name
        remarks = [f"{name}: {note}" for note in self._folder.notes]
        # Each batch numbers its samples from 0, so the recordings' bounds are shifted.
        starts = list[int]()
        ends = list[int]()
        offset = 0
        for piece, batch, count in zip(self._pieces, batches, call_counts, strict=True):
            remarks += batch.remarks
            if self._find_long_recording(piece) is None:
                starts += [offset + number for number in batch.starts]
                ends += [offset + number for number in batch.ends or ()]
            else:
                starts.append(offset)
                ends.append(offset + count - 1)
                remarks.append(about_file(name, Code.JUDGED_AT_END()))
            offset += count
        classes = self._classes
        joined = Samples(
            [sample for batch in batches for sample in batch.samples],
            classes.labels,
            tuple(dict.fromkeys([*remarks, *classes.remarks])),
            classes.unlabelled,
            classes.output or batches[0].output,
            starts=tuple(starts),
            ends=ends or None,
            truth=classes.truth or join_truths([batch.truth for batch in batches]),
            left_out=classes.left_out,
        )
        if self._folder.groups is None:
            return joined
        groups = number_groups(self._folder.groups)
        return replace(joined, groups=groups.numbers, group_names=groups.names)

    def _find_long_recording(self, piece: Folder | PictureFolder) -> SoundEntry | None:
        """Return a stream's recording that is a batch by itself, and is read in parts."""
        if not (isinstance(piece, Folder) and self._manifest.is_streaming):
            return None
        return piece.files[0] if piece.files[0].frames > AT_ONCE else None


@contextmanager
def open_batches(
    data: Path | UserFile,
    manifest: ModuleManifest,
    tensors: ModelTensors,
    limit: int | None,
    *,
    is_sequence: bool,
    pattern: str | None,
    index: IndexFile | None,
) -> Iterator[Batch | FolderBatches]:
    """Open the first `limit` samples of a file, or files of a folder, which may be zipped.

    With `is_sequence` the files continue each other and are one batch, unless the module is a
    stream. For `pattern` and `index` see `FolderChoice`.

    Raises:
        UsageError: they cannot be read, or do not go with the module.
    """
    if isinstance(data, UserFile):
        if index is not None:
            raise UsageError(
                "an index is for files, but the data was passed from memory: give the path of "
                "the recordings, or leave the index out"
            )
        yield Batch(manifest, data, limit)
        return
    with unpack_if_zipped(data) as path:
        if index is None and not path.is_dir():
            yield Batch(manifest, open_samples(path, "data"), limit)
            return
        choice = FolderChoice(most=limit, classes=tensors.classes, pattern=pattern, index=index)
        folder = open_folder(path, "data", choice)
        if isinstance(folder, ArrayFolder):
            yield Batch(manifest, folder.pack(), limit)
        elif isinstance(folder, LogFolder):
            yield Batch(manifest, pack_folder(folder, pattern=pattern), paths=_list_paths(folder))
        elif is_sequence and not manifest.is_streaming:
            yield Batch(manifest, pack_folder(folder), limit, _list_paths(folder))
        else:
            yield FolderBatches(folder, manifest, tensors)


def _list_paths(folder: Folder | PictureFolder | LogFolder) -> list[str]:
    return [path_text(path.relative_to(folder.path).as_posix()) for path in folder.paths]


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
