"""Reads users' samples and labels, with the same rules for all models and modules.

Other packages import only the names below, from here. The ways in are:

- `open_samples` or `pack_samples` make one file of a path or a Python object, and `load`,
  `read_samples` or `load_module_samples` read that file for a model.
- `read_for_training` and `summarise_data_set` read a whole data set without a model.
- `find_recordings` and `Player` read recordings with marked events for a detector.

Inside, each part uses only those above it:

- `file_types` declares the formats; `naming`, `groups` and `numbers` are helpers.
- `tables` parses text, and finds its columns' roles, its clock and its takes.
- `formats` opens one file or Python object as named arrays.
- `labels` reads the truth: classes, values, masks and boxes.
- `folders` finds a folder's files, splits, labels and annotations, and parses one log.
- `training_sets` lists and reads the recordings of a whole data set, for every command.
- `log_samples` cuts those logs for a model, and `loading` and `recordings` any samples file.
- `folder_samples` packs a folder as such a file, and `events` plays recordings to a detector.

A log is a table with a row for each reading of a sensor. A take is one continuous recording in
it, such as one repetition of a gesture. A group is the person, machine or session that was
recorded. The index is the table that gives each take its class, group and split. A packed folder
is an ``.npz`` file that holds a folder's files and their labels. A stream is a model that takes a
recording piece by piece; if it slides a window, each call brings a hop of new time steps.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tinymlaas.samples.events.playback import Player
    from tinymlaas.samples.events.sources import find_recordings
    from tinymlaas.samples.feature_samples import load_as_features
    from tinymlaas.samples.file_types import DATA_SUFFIXES, SAMPLE_SUFFIXES
    from tinymlaas.samples.folder_batches import load_class_labels, split_pictures, split_sounds
    from tinymlaas.samples.folder_samples import (
        AT_ONCE,
        CALIBRATION_SAMPLES,
        open_job_path,
        open_samples,
        open_sound_part,
        pack_folder,
    )
    from tinymlaas.samples.folders.data_sets import find_splits, is_for_testing, walk
    from tinymlaas.samples.folders.file_labels import to_labels
    from tinymlaas.samples.folders.index_files import MAX_INDEX_BYTES, IndexFile
    from tinymlaas.samples.folders.sample_folders import (
        MAX_PICTURE_BYTES,
        ArrayFolder,
        Folder,
        FolderChoice,
        LogFolder,
        PictureFolder,
    )
    from tinymlaas.samples.formats.clips import CutSettings
    from tinymlaas.samples.formats.file_formats import MAX_OUT_BYTES, open_arrays
    from tinymlaas.samples.formats.iterables import collect_samples, is_iterable_source
    from tinymlaas.samples.formats.picture_files import FrameConverter
    from tinymlaas.samples.formats.python_objects import (
        add_groups,
        count_samples,
        encode_npz,
        has_headings,
        list_headings,
        list_lost_headings,
        name_inputs,
        pack_samples,
        split_pair,
        take_first_sample,
        to_array,
        to_text_rows,
    )
    from tinymlaas.samples.formats.sound import is_sound, is_sound_file, open_sound, resampled_note
    from tinymlaas.samples.groups import number_groups
    from tinymlaas.samples.loading import (
        LoadResult,
        Samples,
        check_file,
        load,
        prefetch_sampled_rows,
        require_labels,
    )
    from tinymlaas.samples.model_tensors import ModelTensors
    from tinymlaas.samples.module_samples import (
        cut_settings,
        load_in_parts,
        load_module_samples,
        read_calls,
    )
    from tinymlaas.samples.naming import has_array, name_by_position
    from tinymlaas.samples.recordings import read_log
    from tinymlaas.samples.sandboxed import read_samples
    from tinymlaas.samples.tables.logs import describe_use_by_position
    from tinymlaas.samples.tables.parsed_table import ColumnSelection
    from tinymlaas.samples.tables.table_headings import HEAD_BYTES, may_be_table, read_headings
    from tinymlaas.samples.tables.table_text import MAX_TEXT_BYTES
    from tinymlaas.samples.training_sets.copies import MIN_DISTINCT_SHARE, list_copied_test_rows
    from tinymlaas.samples.training_sets.file_listing import open_folder
    from tinymlaas.samples.training_sets.given_recordings import (
        is_list_of_recordings,
        name_classes,
        read_for_training,
        read_recordings,
        to_steps,
    )
    from tinymlaas.samples.training_sets.inspection import summarise_data_set
    from tinymlaas.samples.training_sets.recording_reader import ReadOptions, Recording
    from tinymlaas.samples.training_sets.summary import summarise_recordings
    from tinymlaas.samples.training_sets.training_split import open_training_split
    from tinymlaas.samples.training_sets.whole_data_set import (
        MIN_READINGS,
        UNLABELLED,
        DataSet,
        Windows,
        number_classes_and_groups,
    )

_NAMES_BY_MODULE = {
    "events.playback": ("Player",),
    "events.sources": ("find_recordings",),
    "feature_samples": ("load_as_features",),
    "file_types": ("DATA_SUFFIXES", "SAMPLE_SUFFIXES"),
    "folder_batches": ("load_class_labels", "split_pictures", "split_sounds"),
    "folder_samples": (
        "AT_ONCE",
        "CALIBRATION_SAMPLES",
        "open_job_path",
        "open_samples",
        "open_sound_part",
        "pack_folder",
    ),
    "folders.data_sets": ("find_splits", "is_for_testing", "walk"),
    "folders.file_labels": ("to_labels",),
    "folders.index_files": ("IndexFile", "MAX_INDEX_BYTES"),
    "folders.sample_folders": (
        "ArrayFolder",
        "Folder",
        "FolderChoice",
        "LogFolder",
        "MAX_PICTURE_BYTES",
        "PictureFolder",
    ),
    "formats.clips": ("CutSettings",),
    "formats.file_formats": ("MAX_OUT_BYTES", "open_arrays"),
    "formats.iterables": ("collect_samples", "is_iterable_source"),
    "formats.picture_files": ("FrameConverter",),
    "formats.python_objects": (
        "add_groups",
        "count_samples",
        "encode_npz",
        "has_headings",
        "list_headings",
        "list_lost_headings",
        "name_inputs",
        "pack_samples",
        "split_pair",
        "take_first_sample",
        "to_array",
        "to_text_rows",
    ),
    "formats.sound": ("is_sound", "is_sound_file", "open_sound", "resampled_note"),
    "groups": ("number_groups",),
    "loading": (
        "LoadResult",
        "Samples",
        "check_file",
        "load",
        "prefetch_sampled_rows",
        "require_labels",
    ),
    "model_tensors": ("ModelTensors",),
    "module_samples": ("cut_settings", "load_in_parts", "load_module_samples", "read_calls"),
    "naming": ("has_array", "name_by_position"),
    "recordings": ("read_log",),
    "sandboxed": ("read_samples",),
    "tables.logs": ("describe_use_by_position",),
    "tables.parsed_table": ("ColumnSelection",),
    "tables.table_headings": ("HEAD_BYTES", "may_be_table", "read_headings"),
    "tables.table_text": ("MAX_TEXT_BYTES",),
    "training_sets.copies": ("MIN_DISTINCT_SHARE", "list_copied_test_rows"),
    "training_sets.file_listing": ("open_folder",),
    "training_sets.given_recordings": (
        "is_list_of_recordings",
        "name_classes",
        "read_for_training",
        "read_recordings",
        "to_steps",
    ),
    "training_sets.inspection": ("summarise_data_set",),
    "training_sets.recording_reader": ("ReadOptions", "Recording"),
    "training_sets.summary": ("summarise_recordings",),
    "training_sets.training_split": ("open_training_split",),
    "training_sets.whole_data_set": (
        "DataSet",
        "MIN_READINGS",
        "UNLABELLED",
        "Windows",
        "number_classes_and_groups",
    ),
}
_MODULE_BY_NAME = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names}

if not TYPE_CHECKING:  # or a type checker would accept any name

    def __getattr__(name: str) -> object:
        """Import a name on first use, so that a command loads only the readers that it needs."""
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
