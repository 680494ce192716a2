"""Tables with a window in each row, and a column that tags augmented copies."""

from __future__ import annotations

from collections import defaultdict

import numpy as np
import pytest

from tests.support.samples.logs import read, to_lines, write
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.prepare.training.data_checks import split_recordings
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.targets import catalog

STEPS = 60
ORIGINALS = 24
COPIES = 3


def write_table(path, tag: str, axes: str = "xyz") -> np.ndarray:
    """Write each original window and its scaled copies in a random order; return the rows."""
    random = np.random.default_rng(0)
    originals = random.normal(size=(ORIGINALS, len(axes) * STEPS))
    numbers, tags = np.divmod(random.permutation(ORIGINALS * COPIES), COPIES)
    rows = (originals[numbers] * (1 + tags[:, None] / 10)).round(4)
    names = [f"a{axis}_{step}" for axis in axes for step in range(STEPS)]
    labels = np.array(["walk", "run"])[numbers % 2]
    write(path, ",".join([tag, *names, "label"]), *to_lines(tags, rows, labels))
    return rows


@pytest.mark.parametrize(
    ("tag", "axes"), [("variant", "xyz"), ("aug2", "xyz"), ("isAugmented", "x")]
)
def test_rows_are_windows_without_their_tag(tag, axes, tmp_path):
    rows = write_table(tmp_path / "a.csv", tag, axes)
    data = read(tmp_path / "a.csv")
    windows = rows.reshape(-1, len(axes), STEPS).transpose(0, 2, 1)
    np.testing.assert_allclose([take.readings for take in data.recordings], windows, atol=1e-6)
    assert any(f"as a mark of augmentation does: {tag}" in note for note in data.notes)
    spec = TensorSpec(name="x", shape=(1, STEPS, len(axes)), dtype="float32")
    tensors = ModelTensors([spec], is_raw_window=True, any_labels=True)
    for path in (tmp_path / "a.csv", tmp_path):
        loaded = load(ExcerptReader(open_samples(path, "data").whole()), "a.csv", tensors)
        np.testing.assert_allclose(loaded.inputs[0][:, 0], windows, atol=1e-6)


@pytest.mark.parametrize(("tag", "axes"), [("variant", "xyz"), ("variant", "x")])
def test_a_tag_is_no_input_of_a_table_unless_it_is_named(tag, axes, tmp_path):
    write_table(tmp_path / "a.csv", tag, axes)
    data = read(tmp_path / "a.csv", table=True)
    assert len(data.axes) == len(axes) * STEPS
    assert any(f"{tag}; if they are measurements" in note for note in data.notes)
    assert read(tmp_path / "a.csv", table=True, columns=(tag, "ax_0")).axes == (tag, "ax_0")


@pytest.mark.parametrize("table", [False, True])
def test_copies_of_a_window_stay_on_one_side_of_the_test(table, tmp_path):
    write_table(tmp_path / "a.csv", "aug")
    board = catalog.get("nucleo-f446re")
    data = read(tmp_path / "a.csv", table=table)
    split = split_recordings(TrainingRequest(data, board.capability_class(), board.timing))
    sides = defaultdict(set)
    for side, part in enumerate((split.training, split.test)):
        for take in part.recordings:
            sides[(take.readings > 0).tobytes()].add(side)
    assert split.test.recordings
    assert [len(family) for family in sides.values()] == [1] * ORIGINALS


@pytest.mark.parametrize(
    ("names", "inputs"),
    [("size,aug,flag", ("size", "flag")), ("size,aug,sep", ("size", "aug", "sep"))],
)
def test_in_an_ordinary_table_only_the_heading_makes_a_tag(names, inputs, tmp_path):
    random = np.random.default_rng(0)
    columns = random.normal(size=80), random.integers(2, size=(80, 2)), random.choice([*"ab"], 80)
    assert (
        read(write(tmp_path / "a.csv", f"{names},label", *to_lines(*columns)), table=True).axes
        == inputs
    )
