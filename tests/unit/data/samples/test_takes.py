"""Recordings in the forms in which tutorials save them."""

from __future__ import annotations

import json

import numpy as np
import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.log_samples import read_single_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ModelInput, ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import read_data_set
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader

READINGS = np.random.default_rng(0).integers(-999, 999, (400, 3)) / 8
LINES = [",".join(map(str, row)) for row in READINGS]


def write_log(folder, lengths, divider):
    parts = np.split(np.array(LINES), np.cumsum(lengths))[:-1]
    text = "aX,aY,aZ\n" + "".join(divider + "\n".join(each) + "\n" for each in parts)
    (folder / "log.csv").write_text(text)
    return folder / "log.csv"


@pytest.mark.parametrize(
    ("written", "divider", "read"),
    [
        ([30, 30, 30], "\n", [30, 30, 30]),
        ([30, 30, 30, 7], ",,\r\n", [30, 30, 30, 7]),
        ([30, 30, 12, 18, 30], "\n", [30, 30, 30, 30]),
        ([30, 25, 34, 28, 40], "\n\n", [30, 25, 34, 28, 40]),
        ([30, 30, 30, 15, 15, 15, 15, 30], "\n", [30] * 6),
        ([30, 30, 12, 18], "\n", [30, 30, 30]),
        ([30, 25, 34, 28, 40, 12, 18, 31, 33, 29], "\n", [30, 25, 34, 28, 40, 30, 31, 33, 29]),
        ([20, 90], "\n-,-,-\n", [20, 90]),
        ([20, 90], " -, -, -\n", [20, 90]),
        ([50, 50], "\n", [100]),
        ([50, 60, 55], "\n", [165]),
        ([9, 120, 30, 3, 70, 14], "\n", [246]),
        ([1] * 40, "\n", [40]),
        ([30, 30, 30], "# battery is low\n", [90]),
    ],
)
def test_marks_and_regular_empty_lines_divide_a_log(written, divider, read, tmp_path):
    found = [x.readings for x in read_data_set(write_log(tmp_path, written, divider)).recordings]
    assert list(map(len, found)) == read
    np.testing.assert_array_equal(np.concatenate(found), READINGS[: sum(read)])


@pytest.mark.parametrize(
    ("asked", "count"),
    [
        ({"window": 32}, 10),
        ({"window": 128}, 1),
        ({"design": {"window": 128}}, 1),
        ({"window": 48, "stream": True}, 10),
    ],
)
def test_a_log_stays_whole_for_a_window_that_no_take_fills(asked, count, tmp_path):
    path = write_log(tmp_path, [32] * 10, "\n")
    assert len(read_for_training(path, None, ReadOptions(), Training(**asked)).recordings) == count


@pytest.mark.parametrize(("length", "starts"), [(20, [0, 30, 60]), (40, [0, 40])])
def test_a_models_windows_lie_within_takes_that_are_long_enough(length, starts, tmp_path):
    file = ExcerptReader(Excerpt.whole(write_log(tmp_path, [30] * 3, "\n").read_bytes()))
    windows = read_single_log(file, "log.csv", ModelInput(ColumnSelection(3), 3 * length)).get("x")
    np.testing.assert_array_equal(windows[:, 0], READINGS[starts])


@pytest.mark.parametrize(
    ("cell", "columns"), [("{}_NoGas", None), ("{}.png", None), ("{}%", ("x", "y", "z"))]
)
def test_an_unused_column_may_hold_text(cell, columns, tmp_path):
    rows = (f"{line},{cell.format(at)}\n" for at, line in enumerate(LINES))
    (path := tmp_path / "log.csv").write_text("x,y,z,remark\n" + "".join(rows))
    (found,) = read_data_set(path, ReadOptions(columns=columns)).recordings
    np.testing.assert_array_equal(found.readings, READINGS)
    with pytest.raises(UsageError, match="remark"):
        read_data_set(path, ReadOptions(columns=("x", "remark")))


def test_sound_in_the_json_of_edge_impulse_is_read_as_sound(tmp_path):
    """Its mobile client names a microphone's sensor 'audio', with the units 'wav'."""
    counts = np.random.default_rng(0).integers(-3000, 3000, 500)
    payload = {"interval_ms": 1000 / 11025, "values": counts.tolist()}
    payload["sensors"] = [{"name": "audio", "units": "wav"}]
    (tmp_path / "yes.1.json").write_text(json.dumps({"protected": {}, "payload": payload}))
    data = read_data_set(tmp_path)
    assert (data.is_audio, data.rate) == (True, 11025)
    np.testing.assert_array_equal(data.recordings[0].readings[:, 0], counts / 32768)
