"""Turns what a Python program gives a finished module into its samples file, or into signals."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from os import PathLike
from typing import Any

import numpy as np

from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples.formats.iterables import collect_samples
from tinymlaas.data.samples.formats.python_objects import (
    count_samples,
    has_headings,
    list_lost_headings,
    name_inputs,
    pack_samples,
    split_pair,
    to_array,
    to_text_rows,
)
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.tables.logs import describe_use_by_position
from tinymlaas.data.samples.training_sets.given_recordings import (
    is_list_of_recordings,
    read_recordings,
    to_steps,
)
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array


@dataclass(frozen=True)
class PackedObjects:
    """Samples from memory as a `file`, with `remarks` on reading them.

    `source` has them as they were packed, and `is_row` says that they were one row of a DataFrame.
    """

    file: UserFile
    remarks: tuple[str, ...]
    source: Any
    is_row: bool

    def lacks_batch_axis(self, spec: TensorSpec) -> bool:
        """Return whether their only sample for the input `spec` was not given as a batch of one."""
        sample = self.source
        if isinstance(sample, dict):
            sample = sample.get(spec.name, next(iter(sample.values())))
        if self.is_row:
            return True
        has_truth = isinstance(sample, tuple) and len(sample) == 2 and not np.isscalar(sample[0])
        if isinstance(sample, str | bytes | PathLike) or has_headings(sample) or has_truth:
            return False
        cells = to_text_rows(sample)
        shape = (to_array(sample, self.file.name) if cells is None else cells).shape
        # A leading axis of 1 is a batch, unless it belongs to the shape of the sample itself.
        return shape[:1] != (1,) or shape == spec.shape[1:]


def pack_for_module(samples: Any, name: str, tensors: ModelTensors) -> PackedObjects:
    """Pack `samples` for a module's `tensors`; messages call them `name`.

    They are what `pack_samples` or `collect_samples` takes, a list with an array for each input,
    or one row of a DataFrame.

    Raises:
        UsageError: they are none of these.
    """
    is_row = _is_named_row(samples)
    source = samples.to_frame().T.infer_objects() if is_row else samples
    source = name_inputs(source, len(tensors.inputs))
    shapes = [spec.shape for spec in tensors.inputs]
    source, notes = collect_samples(source, name, shapes, in_order=True)
    file = pack_samples(source, name, model_headings=tensors.column_order)
    position_notes = describe_use_by_position(list_lost_headings(source), tensors.column_order)
    return PackedObjects(file, (*notes, *position_notes), source, is_row)


def _is_named_row(samples: Any) -> bool:
    """Return whether `samples` is a Series with headings, as `frame.iloc[0]` is."""
    index = getattr(samples, "index", ()) if hasattr(samples, "to_frame") else ()
    return len(index) > 1 and all(isinstance(heading, str) for heading in index)


def to_recording_arrays(
    samples: Any, window_steps: int, axes: int, options: ReadOptions
) -> tuple[Sequence[Array], bool] | None:
    """Return each recording in ``x`` or ``(x, y)`` as [steps, `axes`], and whether it is only one.

    A row of ``x`` may hold a whole window. A DataFrame is read as a log, with the `options`.
    The result is None for paths, dictionaries, data loaders and empty data.

    Raises:
        UsageError: they have another number of axes.
    """
    x = split_pair(samples)[0]
    is_loader = hasattr(x, "dataset")
    if isinstance(x, str | PathLike | Mapping) or is_loader or not count_samples(x):
        return None
    if has_headings(x):
        logs = read_recordings(x, None, options).recordings
        x = [log.readings for log in logs]
        x = x if logs[0].is_window else np.concatenate(x)
    if not is_list_of_recordings(x):
        x = to_array(x, "x")
        if x.ndim == 2 and axes > 1 and x.shape[1] == window_steps * axes:
            x = x.reshape(len(x), window_steps, axes)
        # One recording has the shape (steps,) or (steps, axes); anything else holds several.
        elif x.ndim == 1 or (x.ndim == 2 and (axes > 1 or x.shape[1] == 1)):
            return [to_steps(x, axes, "x")], True
    return [to_steps(recording, axes, f"x[{index}]") for index, recording in enumerate(x)], False
