"""Reads users' samples and labels, with the same rules for all models and modules.

Other packages import only the names below, from here. The ways in are:

- `open_samples` or `pack_samples` make one file of a path or a Python object, and `load`,
  `read_samples` or `load_module_samples` read that file for a model.
- `open_batches` and `pack_for_module` open the data that a finished module is run on.
- `read_for_training` and `summarise_data_set` read a whole data set without a model.
- `find_recordings` and `Player` read recordings with marked events for a detector.
- `read_signal`, `read_readings`, `read_sound_file` and `read_camera_frame` read a single file.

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

from typing import TYPE_CHECKING

from tinymlaas.system.lazy_imports import import_lazy_name

if TYPE_CHECKING:
    from tinymlaas.data.samples.events.playback import Player
    from tinymlaas.data.samples.events.sources import find_recordings
    from tinymlaas.data.samples.feature_samples import load_as_features
    from tinymlaas.data.samples.file_types import DATA_SUFFIXES, SAMPLE_SUFFIXES
    from tinymlaas.data.samples.folder_batches import Batch, FolderBatches, open_batches
    from tinymlaas.data.samples.folder_samples import (
        CALIBRATION_SAMPLES,
        open_job_path,
        open_samples,
    )
    from tinymlaas.data.samples.folders.data_sets import list_test_paths
    from tinymlaas.data.samples.folders.index_files import IndexFile
    from tinymlaas.data.samples.folders.pattern_advice import suggest_option
    from tinymlaas.data.samples.formats.file_formats import MAX_OUT_BYTES
    from tinymlaas.data.samples.formats.iterables import collect_samples
    from tinymlaas.data.samples.formats.python_objects import (
        attach_groups,
        encode_npz,
        list_lost_headings,
        pack_samples,
        take_first_sample,
    )
    from tinymlaas.data.samples.loading import (
        LoadResult,
        Samples,
        check_file,
        load,
        prefetch_sampled_rows,
    )
    from tinymlaas.data.samples.model_tensors import ModelTensors
    from tinymlaas.data.samples.module_objects import pack_for_module, to_recording_arrays
    from tinymlaas.data.samples.module_samples import (
        has_state_arrays,
        load_module_samples,
        read_calls,
    )
    from tinymlaas.data.samples.sample_headings import find_headings, read_headings_in_sandbox
    from tinymlaas.data.samples.sandboxed import read_samples
    from tinymlaas.data.samples.single_files import (
        read_camera_frame,
        read_feature_array,
        read_readings,
        read_signal,
        read_sound_file,
    )
    from tinymlaas.data.samples.training_sets.copies import (
        MIN_DISTINCT_SHARE,
        list_copied_test_rows,
    )
    from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
    from tinymlaas.data.samples.training_sets.inspection import summarise_data_set
    from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions, Recording
    from tinymlaas.data.samples.training_sets.summary import summarise_recordings
    from tinymlaas.data.samples.training_sets.training_split import open_training_split
    from tinymlaas.data.samples.training_sets.whole_data_set import (
        MIN_READINGS,
        UNLABELLED,
        DataSet,
        Windows,
    )

if not TYPE_CHECKING:  # or a type checker would accept any name

    def __getattr__(name: str) -> object:
        """Import a name on first use, so that a command loads only the readers that it needs."""
        return import_lazy_name(__name__, name)
