"""Clocks and counters are no inputs; they divide takes, and takes are not people."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.user_files.excerpts import ExcerptReader, UserFile
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set

ROWS = np.arange(100)
TIMES = np.cumsum(30 + ROWS * 7 % 3 - 1)


def write_logs(folder, make_column, heading="extra", odd=None):
    for take in range(8):
        column = np.zeros(100) if take == odd else make_column(take)
        lines = to_lines(TIMES, column, noise(take, axes=2))[: 3 if take == 0 else None]
        write(folder / f"{'ab'[take // 4]}/{take}.csv", f"time_ms,{heading},u,v", *lines)
    return folder


@pytest.mark.parametrize("odd", [None, 7])
@pytest.mark.parametrize(
    "make_column",
    [
        lambda take: 9000 * take + TIMES,
        lambda take: 9000 * take + ROWS // 10 * 300,
        lambda take: 9000 * take + TIMES[np.searchsorted([7, 11, 30, 38, 60, 64, 90], ROWS) ** 2],
        lambda take: 1.76e9 + 9 * take + ROWS // 33,
        lambda take: 45000 + (9000 * take + TIMES) / 864e5,
        lambda take: (take + ROWS) % 16,
        lambda take: 5000 - 100 * take - ROWS,
        lambda take: np.full(100, 48.1 + take / 100),
        lambda take: 1000 / np.diff(TIMES, prepend=0),
    ],
)
def test_a_column_that_tells_when_or_where_is_no_input(make_column, odd, tmp_path):
    assert read(write_logs(tmp_path, make_column, odd=odd)).axes == ("u", "v")


@pytest.mark.parametrize(
    ("heading", "make_column"),
    [
        ("touch", lambda take: 8 * noise(take + 9, axes=1) * (take > 3)),
        ("height", lambda take: ROWS**1.5 * (1 if take > 3 else -1)),
        ("echo_time_us", lambda take: noise(take + 9, axes=1)),
    ],
)
def test_a_sensor_stays_an_input(heading, make_column, tmp_path):
    assert read(write_logs(tmp_path, make_column, heading)).axes == (heading, "u", "v")


def test_one_odd_log_of_a_regression_makes_no_clock_an_input(tmp_path):
    for take in range(8):
        clock = noise(9, axes=1) if take == 7 else 9000 * take + TIMES
        lines = to_lines(clock, noise(take, axes=2), np.full(100, take / 4))
        write(tmp_path / f"{take}.csv", "host,u,v,load", *lines)
    data = read_for_training(tmp_path, None, ReadOptions(), Training(regression="load"))
    assert data.axes == ("u", "v")


@pytest.mark.parametrize("option", ["columns", "kept_columns"])
def test_a_clock_that_is_asked_for_is_used_with_a_warning(option, tmp_path):
    data = read(write_logs(tmp_path, lambda take: take + TIMES), **{option: ("extra", "u")})
    assert data.axes == ("extra", "u")
    assert Code.CLOCK_IS_INPUT(columns="extra") in data.notes
    roles = {each.name: each.role for each in data.columns}
    assert roles == {"extra": "input", "u": "input", "v": "unused", "time_ms": "time"}


def test_a_table_loses_its_clocks_but_not_the_feature_that_it_is_sorted_by(tmp_path):
    shuffled = np.random.default_rng(0).permutation(TIMES)
    lines = to_lines(shuffled, TIMES, np.sort(8 * noise(0)[:, 0]), noise(1, axes=1), ROWS % 2)
    path = write(tmp_path / "t.csv", "frame_uptime_ms,board,weight,size,label", *lines)
    assert read(path, table=True).axes == ("weight", "size")


@pytest.mark.parametrize(
    ("heading", "column", "lengths"),
    [
        ("sample_id", ROWS // 25 + 70, [25] * 4),
        ("take_id", [f"take-{each}" for each in ROWS // 25], [25] * 4),
        ("Versuch", np.repeat([0, 1, 2, 4, 5], 20), [20] * 5),
        ("step", ROWS % 25, [25] * 4),
        ("time_ms", ROWS % 25 * 20, [25] * 4),
        ("time_ms", ROWS * 20 + (ROWS >= 30) * 2000, [30, 70]),
        ("time_ms", (ROWS * 20 + (ROWS >= 30) * 2000)[::-1], [30, 70]),
        ("time_ms", ROWS * 20 + (ROWS >= 30) * 200, [100]),
        ("time_ms", np.where(ROWS == 50, 7, 9000 + ROWS * 20), [100]),
        ("time_ms", (65000 + ROWS * 20) % 65536, [100]),
        ("button", ROWS // 34 % 2, [100]),
    ],
)
def test_numbers_pauses_and_restarts_divide_takes(heading, column, lengths, tmp_path):
    lines = to_lines(column, noise(0), ["wave"] * 100)
    assert (
        list_lengths(read(write(tmp_path / "log.csv", f"{heading},x,y,z,label", *lines))) == lengths
    )


@pytest.mark.parametrize(
    ("heading", "are_people"),
    [("action_id", False), ("trial", False), ("Versuch", False), ("subject", True)],
)
def test_takes_are_no_people_even_as_the_group_column(heading, are_people, tmp_path):
    for seed, name in enumerate(("left", "right")):
        write(tmp_path / f"{name}.csv", f"{heading},x,y,z", *to_lines(ROWS // 25, noise(seed)))
    packed = pack_data_set(read(tmp_path, group_column=heading))
    assert unpack_data_set(packed).has_named_groups == are_people


@pytest.mark.parametrize(("order", "line"), [(1, 61), (-1, len(ROWS) - 60 + 1)])
def test_a_gap_is_named_by_its_line_in_the_file(tmp_path, order, line):
    lines = list(to_lines(ROWS // 25, (ROWS + (ROWS >= 60)) * 20, noise(0)))[::order]
    notes = read(write(tmp_path / "log.csv", "take,time_ms,x,y,z", *lines)).notes
    assert any(f"first after line {line}:" in each for each in notes)


def test_only_columns_that_may_be_measurements_are_offered_as_inputs(tmp_path):
    for seed, name in enumerate(("left", "right")):
        lines = to_lines(ROWS // 25, ROWS * 3 + seed, noise(seed))
        write(tmp_path / f"{name}.csv", "take,total,x,y,z", *lines)
    notes = read(tmp_path).notes
    assert "left out columns that number the takes: take" in notes
    assert any(
        each.endswith("total; if they are measurements, name them in --columns") for each in notes
    )
    assert any(each.startswith("left.csv and 1 more: each was divided") for each in notes)


def test_jitter_does_not_resample_an_aborted_take(tmp_path):
    write(tmp_path / "1.csv", "time_ms,x,y,z", *to_lines([0, 11, 22], noise(0, 3)))
    assert list_lengths(read(tmp_path, rate=100)) == [3]


def test_the_rounded_steps_of_a_clock_are_no_input(tmp_path):
    steps = np.random.default_rng(0).uniform(9, 12, 100)
    lines = to_lines(steps.cumsum(), steps // 1, noise(0))
    assert read(write(tmp_path / "1.csv", "time_ms,delta,x,y,z", *lines)).axes == ("x", "y", "z")


@pytest.mark.parametrize(("people", "pattern"), [(8, None), (8, "{label}/{group}-*"), (3, None)])
def test_a_name_with_one_short_take_is_no_person_unless_the_user_says_so(people, pattern, tmp_path):
    for at in range(8):
        write(tmp_path / f"{'ab'[at // 4]}/user_{at % people}-{at}.csv", *to_lines(noise(at)))
    data = read(tmp_path, file_pattern=pattern)
    assert data.has_named_groups == (people == 3 or pattern is not None)


def test_folders_that_recur_in_a_few_sessions_may_be_the_classes(tmp_path):
    for at, name in enumerate(("1/a", "1/b", "2/a", "2/c", "2/d")):
        write(tmp_path / name / "0.csv", *to_lines(noise(at)))
    assert any("give --file-pattern '{group}/{label}/*'" in each for each in read(tmp_path).notes)


@pytest.mark.parametrize("classes", ["ab", "01"])
@pytest.mark.parametrize("heading", ["label", "class", "activity"])
@pytest.mark.parametrize("axes", ["x,y", "y,z"])
def test_y_is_an_axis_if_another_column_has_the_labels(axes, heading, classes, tmp_path):
    readings = np.random.default_rng(0).integers(0, 5, (200, 2))
    lines = [f"{x},{y},{classes[row // 50 % 2]}" for row, (x, y) in enumerate(readings)]
    write(tmp_path / "pen.csv", f"{axes},{heading}", *lines)
    data = read(tmp_path / "pen.csv")
    assert (data.axes, data.classes) == (tuple(axes.split(",")), tuple(classes))
    spec = TensorSpec(name="position", shape=(1, 2), dtype="float32")
    file = UserFile.of((tmp_path / "pen.csv").read_bytes(), "pen.csv")
    loaded = load(ExcerptReader(file.whole()), file.name, ModelTensors([spec], any_labels=True))
    assert loaded.inputs[0][:, 0].tolist() == readings.tolist()
    assert loaded.words == tuple(classes)


@pytest.mark.parametrize("labels", [("idle", "run"), ("0", "1")])
@pytest.mark.parametrize("heading", ["label", "Class"])
def test_a_heading_of_labels_outranks_y(heading, labels, tmp_path):
    lines = (f"{row},{labels[at // 50]}" for at, row in enumerate(to_lines(noise(0, axes=2))))
    data = read(write(tmp_path / "plant.csv", f"setpoint,y,{heading}", *lines))
    assert (data.axes, data.classes) == (("setpoint", "y"), labels)


@pytest.mark.parametrize("is_table", [False, True])
@pytest.mark.parametrize(
    ("separator", "gap", "mark"),
    [
        (";", "\u202f", ","),
        ("\t", "\u00a0", ","),
        (";", "'", "."),
        (",", " ", "."),
        (",", " ", ","),
    ],
)
def test_numbers_with_gaps_between_thousands_are_read(separator, gap, mark, is_table, tmp_path):
    values = noise(0) * (1, 80, 80_000) + (0, 20_000, 0)
    lines = [separator.join(("u", "rpm", "count", "label"))]
    for at, row in enumerate(values):
        cells = [f"{value:_.3f}".replace("_", gap).replace(".", mark) for value in row]
        cells = [f'"{cell}"' for cell in cells] if mark == separator else cells
        lines.append(separator.join((*cells, "ab"[at // 50])))
    (tmp_path / "t.csv").write_text("\n".join(lines) + "\n", "utf-8")
    data = read(tmp_path / "t.csv", table=is_table)
    assert np.array_equal(np.concatenate([x.readings for x in data.recordings]), values)


@pytest.mark.parametrize("form", ["({})", "{}-"])
def test_a_column_with_an_accountants_negative_numbers_is_refused(form, tmp_path):
    cells = [form.format(at / 8) if at % 4 else at / 8 for at in range(100)]
    lines = (f"{row},{cells[at]},{'ab'[at % 2]}" for at, row in enumerate(to_lines(noise(0))))
    with pytest.raises(UsageError, match=r"line 3 holds .* column 4 'drift'"):
        read(write(tmp_path / "t.csv", "u,v,w,drift,label", *lines), table=True)


@pytest.mark.parametrize("prefix", ["", "+34 "])
def test_phone_numbers_are_left_out_beside_spaced_amounts(prefix, tmp_path):
    numbers = np.random.default_rng(0).integers(100, 1000, (100, 3))
    lines = (
        f"{a};1 {b},3;{prefix}612 {b} {c};{'ab'[at % 2]}" for at, (a, b, c) in enumerate(numbers)
    )
    data = read(write(tmp_path / "t.csv", "u;rpm;phone;label", *lines), table=True)
    assert data.axes == ("u", "rpm")
    assert data.recordings[0].readings[0, 1] == pytest.approx(1000.3 + numbers[0, 1])
    assert any("left out" in note and "phone" in note for note in data.notes)
