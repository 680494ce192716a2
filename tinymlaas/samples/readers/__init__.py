"""Reads users' samples and labels, with the same rules for all models and modules.

Each part uses only those above it:

- `samples.file_types` declares the formats; `naming`, `groups` and `numbers` are helpers.
- `tables` parses text, and finds its columns' roles, its clock and its takes.
- `formats` opens one file or Python object as named arrays.
- `labels` reads the truth: classes, values, masks and boxes.
- `folders` finds a folder's files, splits and annotations, and reads its logs.
- `loading` and `recordings` combine these for a model; `folder_samples` packs a folder for them.
- `training_sets` reads a whole data set without a model.

A log is a table with a row for each reading of a sensor. A take is one continuous recording in
it, such as one repetition of a gesture. A group is the person, machine or session that was
recorded. A packed folder is an ``.npz`` file that holds a folder's files and their labels.
"""

from tinymlaas.samples.readers.formats.python_objects import encode_npz
from tinymlaas.samples.readers.labels.class_labels import accuracy
from tinymlaas.samples.readers.loading import (
    MAX_SAMPLES_BYTES,
    LoadResult,
    ModelTensors,
    Samples,
    check_file,
    check_labelled,
    load,
    load_excerpt,
    load_samples,
    prefetch_sampled_rows,
    require_labels,
)

__all__ = [
    "MAX_SAMPLES_BYTES",
    "ModelTensors",
    "LoadResult",
    "Samples",
    "accuracy",
    "check_file",
    "check_labelled",
    "require_labels",
    "load",
    "load_excerpt",
    "load_samples",
    "encode_npz",
    "prefetch_sampled_rows",
]
