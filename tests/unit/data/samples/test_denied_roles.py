"""With ``none`` as the column of labels or groups, the paths give these instead."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import noise, read, to_lines, write


@pytest.mark.parametrize("heading", ["label", "activity"])
@pytest.mark.parametrize("cells", [("ann", "bob"), ("3", "4")], ids=["words", "numbers"])
@pytest.mark.parametrize("columns", [None, ("x", "y", "z")])
def test_folders_give_the_classes_and_files_the_groups(
    tmp_path: Path, heading: str, cells: tuple[str, str], columns: tuple[str, ...] | None
) -> None:
    for number in range(8):
        cell = cells[number // 2 % 2]
        lines = (f"{line},{cell},{cell}" for line in to_lines(noise(number)))
        path = tmp_path / ("idle", "walk")[number % 2] / f"{number}.csv"
        write(path, f"x,y,z,{heading},subject", *lines)
    assert read(tmp_path, columns=columns).classes == cells
    data = read(tmp_path, columns=columns, label_column="none", group_column="none")
    assert (data.classes, len(data.groups)) == (("idle", "walk"), 8)
    assert not data.has_stated_groups
    roles = {column.name: column.role for column in data.columns}
    assert roles == dict.fromkeys("xyz", "input") | {heading: "unused", "subject": "unused"}


def test_y_is_an_input_if_no_column_has_labels(tmp_path: Path) -> None:
    for number in range(8):
        path = tmp_path / ("idle", "walk")[number % 2] / f"{number}.csv"
        readings = noise(number)
        readings[:, 2] = readings[:, 2] > 0
        write(path, "p,q,y", *to_lines(readings))
    data = read(tmp_path, label_column="none")
    assert (data.classes, data.axes) == (("idle", "walk"), ("p", "q", "y"))


@pytest.mark.parametrize(("name", "axes"), [("y", ("p", "q", "y")), ("label", ("p", "q"))])
def test_arrays_lose_their_roles_as_columns_do(
    tmp_path: Path, name: str, axes: tuple[str, ...]
) -> None:
    for number in range(8):
        folder = tmp_path / ("idle", "walk")[number % 2]
        folder.mkdir(exist_ok=True)
        p, q, third = noise(number).T
        arrays = {"p": p, "q": q, name: (third > 0) * 1, "subject": np.full(len(p), number // 4)}
        np.savez(folder / f"{number}.npz", **arrays)
    data = read(tmp_path, label_column="none", group_column="none")
    assert (data.classes, data.axes, len(data.groups)) == (("idle", "walk"), axes, 8)
