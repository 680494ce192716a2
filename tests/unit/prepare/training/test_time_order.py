"""Without named groups, the test has the latest takes, and a drifting column is named."""

from __future__ import annotations

import csv
import shlex
from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import make_recording, make_request
from tinymlaas.contract.requests.option_parsers import parse_columns
from tinymlaas.contract.requests.options import OPTIONS
from tinymlaas.data.samples.training_sets.given_recordings import read_recordings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.prepare.training.data_checks import split_into_folds, split_recordings
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set


def split_takes(
    folder, start_of, *, drift=0, session="{name}{take}", heading="session_id", **options
):
    """Write twelve takes of two classes, and split them as a worker does."""
    random = np.random.default_rng(0)
    for number, name in enumerate("ab"):
        (folder / name).mkdir()
        for take in range(12):
            lines = [f"{heading},time (ms),acc x,$y,heading"]
            for at, row in enumerate(random.normal([0, 0, drift * number], 1, (20, 3))):
                time = start_of(12 * number + take) + 20 * at
                cells = (session.format(name=name, take=take), time, *row)
                lines.append(",".join(map(str, cells)))
            (folder / name / f"{take}.csv").write_text("\n".join(lines) + "\n")
    data = unpack_data_set(pack_data_set(read_recordings(folder, None, ReadOptions(**options))))
    return split_recordings(replace(make_request(data.recordings), data=data))


def list_files(takes):
    return {f"{name}/{take}.csv" for name in "ab" for take in takes}


@pytest.mark.parametrize(
    ("start_of", "latest"),
    [(lambda at: 1_760_000_000_000 - 5000 * at, (0, 1, 2)), (lambda at: 30 - at, (9, 10, 11))],
    ids=["one clock", "a clock that starts anew"],
)
def test_the_latest_takes_are_held_out_despite_an_id_in_each_file(tmp_path, start_of, latest):
    parts = split_takes(tmp_path, start_of)
    assert {each.file for each in parts.test.recordings} == list_files(latest)
    assert not parts.notes


def test_each_fold_tests_successive_takes(tmp_path):
    folds = split_into_folds(split_takes(tmp_path, lambda at: 0), 0)[1]
    tested = [{each.file for each in fold.test.recordings} for fold in folds]
    assert tested == [list_files(range(first, first + 3)) for first in (0, 3, 6, 9)]


def test_an_id_that_several_classes_share_is_a_group(tmp_path):
    assert not split_takes(tmp_path, lambda at: 0, session="s{take}").by_time


def test_a_column_whose_level_tells_the_class_is_named_and_kept(tmp_path):
    parts = split_takes(tmp_path, lambda at: 0, drift=9)
    (note,) = parts.notes
    assert note.fields["columns"] == "'heading'"
    assert shlex.split(note.partition("--columns")[2]) == ["acc x,$y"]
    assert parts.training.recordings[0].readings.shape[1] == 3


@pytest.mark.parametrize("heading", ["y (g, raw)", '"y", raw', 'a 5" gauge'])
def test_the_advised_columns_are_read_whatever_their_names(tmp_path, heading):
    random = np.random.default_rng(0)
    for take in range(16):
        (tmp_path / "ab"[take % 2]).mkdir(exist_ok=True)
        with (tmp_path / "ab"[take % 2] / f"{take}.csv").open("w", newline="") as file:
            rows = random.normal([9 * (take % 2), 0, 0], 1, (20, 3)).tolist()
            csv.writer(file).writerows([["level", heading, "temp"], *rows])
    data = read_recordings(tmp_path, None, ReadOptions())
    (note,) = split_recordings(replace(make_request(data.recordings), data=data)).notes
    columns = parse_columns(*shlex.split(note.partition("--columns")[2]))
    assert read_recordings(tmp_path, None, ReadOptions(columns=columns)).axes == data.axes[1:]
    assert parse_columns(*OPTIONS["columns"].write(columns)) == columns


def test_a_movement_that_ends_elsewhere_is_no_resting_level():
    random = np.random.default_rng(0)
    ramp = np.linspace(-5, 5, 30)[:, None]
    takes = [make_recording(random.normal(ramp * (-1) ** at), at % 2, f"{at}") for at in range(24)]
    assert not split_recordings(make_request(takes)).notes


def test_each_class_of_logs_with_several_classes_is_tested():
    random = np.random.default_rng(0)
    stretches = [
        make_recording(random.normal(size=(40, 1)), label, log)
        for log in ("ab", "bc", "ac")
        for label in log
    ]
    folds = split_into_folds(split_recordings(make_request(stretches)), 0)[1]
    tested = [each.labels[0] for fold in folds for each in fold.test.recordings]
    assert sorted(tested) == [0, 0, 1, 1, 2, 2]


@pytest.mark.parametrize(
    "how", [{"group_column": "session_id"}, {"heading": "machine"}, {"heading": "Patient ID"}]
)
def test_a_stated_group_may_be_one_log_of_one_class(tmp_path, how):
    assert not split_takes(tmp_path, lambda at: 0, **how).by_time


@pytest.mark.parametrize("groups", [None, list("abcdef")])
def test_groups_that_come_with_arrays_are_stated(groups):
    logs = [np.random.default_rng(at).normal(size=(300 + at, 2)) for at in range(6)]
    data = read_recordings(logs, groups, ReadOptions(rate=50))
    parts = split_recordings(replace(make_request(data.recordings), data=data))
    assert parts.by_time == (groups is None)


def test_the_note_names_the_ends_of_takes_whose_means_are_equal():
    random = np.random.default_rng(0)
    turn = np.cos(np.linspace(0, 2 * np.pi, 60))[:, None]
    takes = [
        make_recording(at % 2 * turn + random.normal(0, 0.1, (60, 1)), at % 2, f"{at}")
        for at in range(40)
    ]
    notes = split_recordings(make_request(takes)).notes
    assert any("recording is enough to tell its class" in each for each in notes)
