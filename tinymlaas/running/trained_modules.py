"""Runs a module that `train` has made on readings in the form in which it was given them.

A reading, or step, has one value for each axis of the sensor. A window is the readings that one
inference takes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from os import PathLike
from typing import Any

import numpy as np

from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.models.arrays import Array
from tinymlaas.samples import (
    ReadOptions,
    count_samples,
    has_headings,
    is_list_of_recordings,
    read_recordings,
    split_pair,
    to_array,
    to_steps,
)

# A module with a single score answers with its second class from this score on.
_DETECTOR_THRESHOLD = 0.5


def holds_readings(samples: Any) -> bool:
    """Return whether `samples` are non-empty data in memory, as ``x`` or ``(x, y)``.

    Paths, dictionaries and data loaders do not count.
    """
    x = split_pair(samples)[0]
    is_sized = not isinstance(x, str | PathLike | Mapping) and bool(count_samples(x))
    return is_sized and not hasattr(x, "dataset")  # which a DataLoader has


def predict_recordings(
    samples: Any, training: TrainingReport, run: Callable[[Array], Array], *, scores: bool
) -> Any:
    """Return the class, or the `scores`, of each window or recording in `samples`.

    `run` gives the scores of windows (count, steps, axes) in real units. One of several recordings
    gets the mean over its windows; a single long one gets an answer for each window.

    Raises:
        UsageError: they have other axes than the module.
    """
    window_steps, axes = (int(str(training.design[name])) for name in ("window", "axes"))
    x = split_pair(samples)[0]
    if has_headings(x):
        options = ReadOptions(columns=training.columns or None, rate=training.rate)
        logs = read_recordings(x, None, options).recordings
        x = [log.readings for log in logs]
        x = x if logs[0].is_window else np.concatenate(x)
    is_list = is_list_of_recordings(x)
    x = x if is_list else to_array(x, "x")
    shape = () if is_list else x.shape
    if len(shape) == 2 and axes > 1 and shape[1] == window_steps * axes:  # a window in each row
        x = x.reshape(len(x), window_steps, axes)
        shape = ()
    # One recording has the shape (steps,) or (steps, axes); anything else holds several.
    is_single = len(shape) == 1 or (len(shape) == 2 and (axes > 1 or shape[1] == 1))
    window_sets = []
    for index, recording in enumerate([x] if is_single else x):
        steps = to_steps(recording, axes, "x" if is_single else f"x[{index}]")
        # Integer readings are raw counts, which the training's resolution turns into real units.
        unit = training.resolution if steps.dtype.kind in "iu" else None
        steps = steps.astype(np.float32) * np.float32(unit or 1)
        padding = ((0, max(window_steps - len(steps), 0)), (0, 0))
        steps = np.pad(steps, padding, "edge" if training.padding == "last" else "constant")
        # Cut it into windows that do not overlap, and drop the remainder.
        window_sets.append(
            steps[: len(steps) // window_steps * window_steps].reshape(-1, window_steps, axes)
        )
    results = run(np.concatenate(window_sets))
    results = results.reshape(len(results), -1)
    if not is_single:
        counts = np.array([len(windows) for windows in window_sets])
        # Average over each recording's windows; `reduceat` sums from each start to the next.
        results = np.add.reduceat(results, counts.cumsum() - counts) / counts[:, None].astype("f4")
    results = results if scores else to_answers(results, training)
    return results[0] if is_single and len(results) == 1 else results


def to_answers(outputs: Array, training: TrainingReport) -> Array:
    """Return the label, or a regression's value, for each of a trained module's `outputs`."""
    rows = outputs.reshape(-1, 1 if training.is_regression else outputs.shape[-1])
    if training.is_regression:
        return rows[:, 0]
    class_indices = rows[:, 0] >= _DETECTOR_THRESHOLD if rows.shape[1] == 1 else rows.argmax(axis=1)
    return np.asarray(_to_labels(training.classes)[class_indices.astype(int)])


def _to_labels(classes: tuple[str, ...]) -> Array:
    """Convert class names back to the labels' original type: ("0", "1") gives the array [0, 1].

    ("False", "True") gives booleans, and other names stay strings.
    """
    # A number of at most 18 digits fits into int64.
    if all(name.removeprefix("-").isdecimal() and len(name) < 19 for name in classes):
        numbers = [int(name) for name in classes]
        return np.array(numbers if tuple(map(str, numbers)) == classes else classes)
    return np.array([False, True] if classes == ("False", "True") else classes)
