"""Reads users' samples and labels, with the same rules for all models and modules.

Each part uses only those above it:

- `samples.file_types` declares the formats; `naming`, `groups` and `numbers` are helpers.
- `tables` parses text, and finds its columns' roles, its clock and its takes.
- `formats` opens one file or Python object as named arrays.
- `labels` reads the truth: classes, values, masks and boxes.
- `folders` finds a folder's files, splits, labels and annotations, and parses one log.
- `training_sets` lists and reads the recordings of a whole data set, for every command.
- `log_samples` cuts those logs for a model, and `loading` and `recordings` any samples file.
- `folder_samples` packs a folder as such a file.

A log is a table with a row for each reading of a sensor. A take is one continuous recording in
it, such as one repetition of a gesture. A group is the person, machine or session that was
recorded. The index is the table that gives each take its class, group and split. A packed folder
is an ``.npz`` file that holds a folder's files and their labels. A stream is a model that takes a
recording piece by piece; if it slides a window, each call brings a hop of new time steps.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tinymlaas.samples.formats.python_objects import encode_npz
    from tinymlaas.samples.labels.class_labels import accuracy
    from tinymlaas.samples.loading import (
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

_MODULES = ("loading", "formats.python_objects", "labels.class_labels")


def __getattr__(name: str) -> object:
    """Import a name on first use, so that `file_types` can be imported without NumPy."""
    for module in _MODULES if name in __all__ else ():
        if name in (names := vars(import_module(f"{__name__}.{module}"))):
            return names[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
