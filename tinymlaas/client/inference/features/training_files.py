"""Writes the features of a folder of recordings to an ``.npz`` file, for training.

A clip is the stretch of signal that one inference takes. Its features are [frames, width]: one
frame of `width` values for every `hop` samples.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.client.delivery.module_files import check_file
from tinymlaas.client.orders.data_set_summary import load_index, to_read_options
from tinymlaas.client.orders.feature_files import signal_features
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition, Features
from tinymlaas.contract.front_ends.feature_reports import WrittenFeatures
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.text import path_text
from tinymlaas.system import guardian, seals

if TYPE_CHECKING:
    from tinymlaas.data.samples import ReadOptions, Recording
    from tinymlaas.models.arrays import Array

_SAMPLES_AT_ONCE = 1 << 20
_MAX_SAMPLES = 1 << 24
_FILES_PER_REPORT = 2000


@python_interface
def write_features(
    features: Features | Mapping[str, Any] | str | PathLike[str],
    folder: str | PathLike[str],
    output: str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
    label_column: str | int | None = None,
    group_column: str | int | None = None,
    file_pattern: str | None = None,
    progress: Progress | None = None,
    index: str | PathLike[str] | None = None,
    average_channels: bool = False,
) -> WrittenFeatures:
    """Write the features of all recordings in `folder` to `output`, whole or not at all.

    It gets the arrays ``x``, ``files`` and ``groups``; and ``labels`` and ``classes`` if the
    recordings have classes. They are read as `train` reads them, and with the same options.
    A take of audio is one clip; a log of motion is cut into clips.

    Raises:
        UsageError: the features are malformed, or a recording cannot be read.
        Failure: `output` cannot be written.
    """
    from tinymlaas.data.user_files.zipped_folders import unpack_if_zipped

    feature_settings = signal_features(features)
    definition = feature_settings.definition
    target = Path(output)
    column_options = Options(columns=columns, label_column=label_column, group_column=group_column)
    options = to_read_options(
        replace(column_options, file_pattern=file_pattern, average_channels=average_channels)
    )
    options = replace(
        options, rate=definition.sample_rate, axes=definition.axes, index=load_index(index)
    )
    if target.is_dir() or target.suffix.lower() != ".npz":
        raise UsageError(f"cannot write {target}: give the name of a file that ends in .npz")
    check_file(target, [folder])
    with unpack_if_zipped(Path(folder)) as source:
        clips = _ClipFeatures(feature_settings, source, options)
        try:
            return _write_clips(clips, feature_settings, target, progress or Silent())
        except OSError as error:
            raise Failure(
                f"cannot write {target}: {error.strerror or error}. Check the folder's permissions "
                "and free space, or choose another path"
            ) from None


def _write_clips(
    clips: _ClipFeatures, feature_settings: Features, target: Path, progress: Progress
) -> WrittenFeatures:
    """Write the clips' features, labels and groups to `target` atomically, and describe it."""
    import numpy as np

    target.parent.mkdir(parents=True, exist_ok=True)
    with guardian.scratch_folder("features", target.parent) as scratch:
        # The features go through a file, so that a data set need not fit into memory.
        count = 0
        with (scratch / "x").open("wb") as file:
            for part in clips.iter_features(progress):
                x = _to_model_input_layout(part, feature_settings)
                count = count + len(part)
                file.write(x.tobytes())
        shape = (count, *x.shape[1:])
        arrays = clips.list_labels_and_groups()
        x_on_disk = np.memmap(scratch / "x", np.float32, "r", shape=shape)
        np.savez(scratch / "all.npz", x=x_on_disk, **arrays)
        del x_on_disk
        seals.seal_zip(scratch / "all.npz")
        os.replace(scratch / "all.npz", target)
    return WrittenFeatures(
        path=path_text(str(target)),
        shape=shape,
        samples=clips.samples,
        classes=tuple(map(str, arrays.get("classes", ()))),
        notes=clips.reader.notes,
    )


class _ClipFeatures:
    """Cuts the recordings of a folder's training split into clips, and computes their features."""

    def __init__(self, features: Features, folder: Path, options: ReadOptions) -> None:
        from tinymlaas.data.samples import open_training_split

        if not folder.is_dir():
            raise UsageError(
                f"{folder} is not a folder of recordings. Give the folder that holds them"
            )
        self._definition = features.definition
        self._name = folder.resolve().name
        self._is_motion = features.kind == "motion"
        split = open_training_split(folder, options, is_audio=not self._is_motion)
        self._split = split
        self.reader = split.reader
        # `samples` is the length of a clip. Unless the settings state it, it is one window for
        # motion, and the median length of the files for audio.
        self._is_stated = features.samples is not None
        self.samples = features.samples or self._definition.window
        if not (self._is_motion or self._is_stated):
            self.samples = _median_length(split.list_seconds(), self._definition)
        if not self._definition.frames(self.samples):
            raise UsageError(
                f"clips of {self.samples:,} samples are too short for a frame of features. Raise "
                "`samples` in the features"
            )
        # For each recording, a copy that has one empty "reading" and one label for each clip. The
        # code that numbers the classes and groups of recordings can then do that for clips.
        self._clips: list[Recording] = []

    def iter_features(self, progress: Progress) -> Iterator[Array]:
        """Yield the features of all clips in batches, each as float32 [clips, frames, width].

        Raises:
            UsageError: a recording cannot be read, or none is long enough for a clip.
        """
        recordings = self._iter_recordings(progress)
        if self._is_motion:
            yield from map(self._compute_motion_features, recordings)
        # For motion, the line above has used up `recordings`, so this loop runs only for audio.
        while batch := list(islice(recordings, max(_SAMPLES_AT_ONCE // self.samples, 1))):
            yield self._compute_audio_features(batch)
        if not any(len(clip.readings) for clip in self._clips):
            raise UsageError(
                f"no log in {self._name} has the {self.samples:,} readings of a clip. Record "
                "longer logs, or lower `samples` in the features"
            )

    def list_labels_and_groups(self) -> dict[str, Any]:
        """Return the file, the group and the class of each clip, after `iter_features`."""
        return self._split.list_labels_and_groups(self._clips)

    def _iter_recordings(self, progress: Progress) -> Iterator[Recording]:
        """Yield the recordings, and report progress if there are many files."""
        total = len(self.reader.files)
        started_files = set[str]()
        for recording in self.reader.iter_recordings(self.samples + 1):
            is_due = (
                recording.file not in started_files and not len(started_files) % _FILES_PER_REPORT
            )
            if total > _FILES_PER_REPORT and is_due:
                progress.stage(self._name, f"file {len(started_files) + 1:,} of {total:,}")
            started_files.add(recording.file)
            yield recording
        if total > _FILES_PER_REPORT:
            progress.end(self._name, "done")

    def _keep_clips(self, recording: Recording, last_steps: Array) -> Array:
        """Record the labels of the clips that end at `last_steps`; return a mask of those to keep.

        In a labelled recording, clips without a label are dropped.
        """
        import numpy as np

        labels = None
        keep_mask = np.ones(len(last_steps), bool)
        if recording.labels is not None:
            keep_mask = np.array(recording.classes)[recording.labels[last_steps]] != ""
            labels = recording.labels[last_steps[keep_mask]]
        if not keep_mask.all():
            self.reader.file_notes.add(
                recording.file, "has clips without a label, which were left out"
            )
        self._clips.append(
            replace(recording, readings=np.empty((keep_mask.sum(), 0)), labels=labels)
        )
        return keep_mask

    def _compute_audio_features(self, recordings: Sequence[Recording]) -> Array:
        """Return the features of one clip for each recording, which is cut or padded to fit."""
        import numpy as np

        from tinymlaas.models.features.extraction import extract_features, pad_or_trim

        for recording in recordings:
            if len(recording.readings) != self.samples:
                adjustment = (
                    "cut" if len(recording.readings) > self.samples else "filled with silence"
                )
                hint = (
                    "" if self._is_stated else ", the median; the key samples sets another length"
                )
                self.reader.file_notes.add(
                    recording.file, f"was {adjustment} to {self.samples:,} samples{hint}"
                )
            self._keep_clips(recording, np.zeros(1, int))
        clips = [pad_or_trim(audio.readings[:, 0], self.samples) for audio in recordings]
        return extract_features(self._definition, np.stack(clips))

    def _compute_motion_features(self, recording: Recording) -> Array:
        """Return the features of the consecutive clips of one log; a short log has none."""
        import warnings

        import numpy as np

        from tinymlaas.models.features.extraction import extract_features

        definition = self._definition
        frames = self._definition.frames(self.samples)
        if len(recording.readings) < self.samples:
            self.reader.file_notes.add(
                recording.file, f"was left out: a clip has {self.samples:,} readings"
            )
            return np.empty((0, frames, definition.width), np.float32)
        with warnings.catch_warnings(record=True) as clipped:
            warnings.simplefilter("always")
            try:
                rows = extract_features(definition, recording.readings)
            except UsageError as error:
                raise UsageError(f"{recording.file}: {error.reasons[0]}") from None
        for warning in clipped:
            self.reader.file_notes.add(recording.file, str(warning.message))
        count = len(rows) // frames
        # Clips follow each other `frames` hops apart. Each is labelled by its last reading.
        ends = np.minimum(
            np.arange(count) * frames * definition.hop + self.samples, len(recording.readings)
        )
        keep_mask = self._keep_clips(recording, ends - 1)
        return np.asarray(
            rows[: count * frames].reshape(count, frames, definition.width)[keep_mask]
        )


def _median_length(seconds: Sequence[float], definition: Definition) -> int:
    samples = round(sorted(seconds)[len(seconds) // 2] * definition.sample_rate)
    if samples > _MAX_SAMPLES:
        raise UsageError(
            f"the recordings have {samples:,} samples, and a clip has at most {_MAX_SAMPLES:,}: "
            "cut them into clips, or set `samples` in the features to a clip's length"
        )
    return samples


def _to_model_input_layout(clips: Array, features: Features) -> Array:
    """Rearrange features [clips, frames, width] to the order of axes that the model takes.

    Bands may come before frames, and deltas may get an axis of their own.
    """
    bands_first = features.layout == "bands-first"
    if not features.deltas or features.delta_axis in (None, "features"):
        return clips.swapaxes(1, 2) if bands_first else clips
    # The axes are now [clip, frame, order of the delta, band].
    planes = clips.reshape(*clips.shape[:2], 1 + features.deltas, -1)
    axes = (3, 1) if bands_first else (1, 3)
    return planes.transpose(0, *((2, *axes) if features.delta_axis == "first" else (*axes, 2)))
