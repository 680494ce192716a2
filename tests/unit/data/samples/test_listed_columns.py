"""A data set's list of columns has only those that its files have."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples import ReadOptions, read_for_training
from tinymlaas.prepare.training.previews import summarise_for_page


def test_a_label_column_that_no_file_has_is_not_listed(tmp_path: Path) -> None:
    random = np.random.default_rng(0)
    for name in ("sit", "run"):
        (tmp_path / name).mkdir()
        readings = random.normal(size=(40, 2)).cumsum(axis=0)
        np.savetxt(tmp_path / name / "1.csv", readings, "%.2f", ",", header="a,b", comments="")
    options = ReadOptions(columns=("a", "b"), label_column="level", rate=50)
    summary = summarise_for_page(read_for_training(tmp_path, None, options, Training()))
    assert [column.name for column in summary.columns] == ["a", "b"]
