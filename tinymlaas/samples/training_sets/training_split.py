"""Opens the takes of a folder that are for training, to be read one by one."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.samples.folders.data_sets import choose_split
from tinymlaas.samples.training_sets.data_set_files import FileList
from tinymlaas.samples.training_sets.file_listing import (
    HasPictures,
    choose_takes,
    list_data_set,
    to_sound_folder,
)
from tinymlaas.samples.training_sets.recording_reader import ReadOptions, RecordingReader


@dataclass(frozen=True)
class TrainingSplit:
    """The `files` for training, their `reader`, and the `prefix` that the split gives each name."""

    files: FileList
    reader: RecordingReader
    prefix: str

    def list_seconds(self) -> list[float]:
        """Return the duration of each take of sound, from the files' headers."""
        return [take.frames / take.rate for take in to_sound_folder(self.files).files]


def open_training_split(folder: Path, options: ReadOptions, *, is_audio: bool) -> TrainingSplit:
    """Return the sound files, or else the logs, that `folder` has for training.

    Raises:
        UsageError: it has none, or see `RecordingReader`.
    """
    files = None
    with suppress(HasPictures):
        files = list_data_set(folder, options.folder_choice, [])
    if not isinstance(files, FileList) or files.is_audio != is_audio:
        raise UsageError(f"{folder} has no {'sound' if is_audio else 'CSV'} files")
    split = choose_split(folder, [], training=True)
    files = choose_takes(files, split, training=True)
    prefix = "" if split.folder == folder else f"{split.name}/"
    return TrainingSplit(files, RecordingReader(files, options), prefix)
