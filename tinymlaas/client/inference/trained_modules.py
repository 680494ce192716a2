"""Runs a module that `train` has made on readings in the form in which it was given them.

A reading, or step, has one value for each axis of the sensor. A window is the readings that one
inference takes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.data.samples import ReadOptions, to_recording_arrays
from tinymlaas.models.arrays import Array

# A module with a single score answers with its second class from this score on.
_DETECTOR_THRESHOLD = 0.5


def predict_recordings(
    samples: Any, training: TrainingReport, run: Callable[[Array], Array], *, scores: bool
) -> Any:
    """Return the class, or the `scores`, of each window or recording in `samples`.

    `run` gives the scores of windows (count, steps, axes) in real units. One of several recordings
    gets the mean over its windows; a single long one gets an answer for each window.
    The result is None unless `samples` are readings in memory; see `to_recording_arrays`.

    Raises:
        UsageError: they have other axes than the module.
    """
    window_steps, axes = (int(str(training.design[name])) for name in ("window", "axes"))
    options = ReadOptions(columns=training.columns or None, rate=training.rate)
    if (signals := to_recording_arrays(samples, window_steps, axes, options)) is None:
        return None
    recordings, is_single = signals
    window_sets = []
    for readings in recordings:
        # Integer readings are raw counts, which the training's resolution turns into real units.
        unit = training.resolution if readings.dtype.kind in "iu" else None
        steps = readings.astype(np.float32) * np.float32(unit or 1)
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
