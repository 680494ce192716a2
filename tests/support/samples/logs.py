"""Writes small logs, and reads them as `train` does."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet


def noise(seed: int, rows: int = 100, axes: int = 3) -> np.ndarray:
    return np.random.default_rng(seed).integers(-999, 999, (rows, axes)) / 8


def to_lines(*columns: object) -> list[str]:
    return [",".join(map(str, row)) for row in np.column_stack(columns).tolist()]


def write(path: Path, *lines: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join(lines) + "\n", "latin-1")
    return path


def read(source: object, **options: object) -> DataSet:
    training = Training(table=options.pop("table", False))
    return read_for_training(source, None, ReadOptions(**options), training)


def list_lengths(data: DataSet) -> list[int]:
    return [len(each.readings) for each in data.recordings]
