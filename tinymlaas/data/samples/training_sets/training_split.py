"""Opens the takes of a folder that are for training, to be read one by one."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.data_sets import choose_split
from tinymlaas.data.samples.folders.file_labels import to_labels
from tinymlaas.data.samples.training_sets.data_set_files import FileList
from tinymlaas.data.samples.training_sets.file_listing import (
    HasPictures,
    choose_takes,
    list_data_set,
    to_sound_folder,
)
from tinymlaas.data.samples.training_sets.recording_reader import (
    ReadOptions,
    Recording,
    RecordingReader,
)
from tinymlaas.data.samples.training_sets.whole_data_set import number_classes_and_groups


@dataclass(frozen=True)
class TrainingSplit:
    """The `files` for training, their `reader`, and the `prefix` that the split gives each name."""

    files: FileList
    reader: RecordingReader
    prefix: str

    def list_seconds(self) -> list[float]:
        """Return the duration of each take of sound, from the files' headers."""
        return [take.frames / take.rate for take in to_sound_folder(self.files).files]

    def list_labels_and_groups(self, takes: Sequence[Recording]) -> dict[str, Any]:
        """Return the arrays with the file, the group and the class of each row of the `takes`.

        Raises:
            UsageError: only some logs have labels.
        """
        numbered = number_classes_and_groups(takes)
        clips = numbered.recordings
        counts = [len(clip.readings) for clip in numbered.recordings]
        arrays = {
            "files": np.repeat([clip.file.removeprefix(self.prefix) for clip in clips], counts),
            "groups": np.repeat(
                [str(clip.group).removeprefix(self.prefix) for clip in clips], counts
            ),
        }
        label_arrays = [clip.labels for clip in clips if clip.labels is not None]
        if not numbered.classes:
            return arrays
        if unlabelled_file := next(
            (x.file for x in clips if x.labels is None and len(x.readings)), None
        ):
            raise UsageError(
                f"{unlabelled_file}: has no labels, but other logs do: label or remove it"
            )
        labels = np.concatenate(label_arrays).astype(np.int64)
        classes = to_labels(numbered.classes)
        # Names are stored as indices into `classes`; labels that are numbers are stored as such.
        if classes.dtype.kind == "U":
            return arrays | {"classes": classes, "labels": labels}
        return arrays | {"labels": classes[labels]}


def open_training_split(folder: Path, options: ReadOptions, *, is_audio: bool) -> TrainingSplit:
    """Return the sound files, or else the logs, that `folder` has for training.

    Raises:
        UsageError: it has none, or see `RecordingReader`.
    """
    files = None
    with suppress(HasPictures):
        files = list_data_set(folder, options.folder_choice, [])
    if not isinstance(files, FileList) or files.is_audio != is_audio:
        raise UsageError(
            f"{folder} has no {'sound' if is_audio else 'CSV'} files. Give the folder that holds "
            "the recordings"
        )
    split = choose_split(folder, [], training=True)
    files = choose_takes(files, split, training=True)
    prefix = "" if split.folder == folder else f"{split.name}/"
    return TrainingSplit(files, RecordingReader(files, options), prefix)
