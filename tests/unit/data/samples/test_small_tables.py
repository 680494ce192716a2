"""A small table in several files is told of ``--table``."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import read, to_lines, write
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import DataSet
from tinymlaas.prepare.training.data_checks import TrainTestSplit, split_recordings
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.targets import catalog


def write_colours(folder: Path, rows: int, files: int = 1, *, drifts: bool = False) -> None:
    """Write `files` files for each of four classes."""
    random = np.random.default_rng(0)
    for label in ("apple", "lime", "orange", "plum"):
        for number in range(files):
            noise = random.normal(0, 0.01, (rows, 3))
            readings = random.random(3) + (noise.cumsum(axis=0) if drifts else noise)
            write(folder / f"{label}_{number}.csv", "Red,Green,Blue", *to_lines(readings.round(4)))


def split(data: DataSet) -> TrainTestSplit:
    return split_recordings(TrainingRequest(data, catalog.get("nucleo-l4r5zi").capability_class()))


@pytest.mark.parametrize(("rows", "drifts"), [(20, False), (300, False), (100, True)])
def test_a_file_for_each_class_stops_with_the_option_that_works(rows, drifts, tmp_path):
    write_colours(tmp_path, rows, drifts=drifts)
    with pytest.raises(UsageError, match="--table") as refusal:
        split(read(tmp_path))
    assert Code.LOOKS_LIKE_TABLE.matches(refusal.value.reasons[0]) != drifts
    assert split(read(tmp_path, table=True)).test.recordings


@pytest.mark.parametrize(
    ("files", "rate", "is_told"), [(2, None, True), (2, 50, False), (5, None, False)]
)
def test_a_few_files_of_unrelated_rows_get_a_warning(files, rate, is_told, tmp_path):
    write_colours(tmp_path, 30, files)
    data = read(tmp_path, rate=rate)
    assert any(map(Code.MAY_BE_TABLE.matches, data.notes)) == is_told
    assert split(data).test.recordings
