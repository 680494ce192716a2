"""Reads users' samples and labels, with the same rules for all models and modules.

`file_formats` reads the formats, `naming` assigns arrays to inputs and labels, `array_layout` finds
the samples in an array, `numbers` converts their elements, and `labels` reads their classes. `load`
combines these.
"""

from tinymlaas.samples.readers.labels import accuracy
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
from tinymlaas.samples.readers.python_objects import encode_npz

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
