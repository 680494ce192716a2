"""What sketches print is read by its numbers, whatever stands between them."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.data_sets.mishaps import BOOT_TEXT
from tests.support.samples.logs import list_lengths, noise, read, write
from tinymlaas.data.samples.recordings import read_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection

X = noise(0)
XYZ = ("x", "y", "z")
STYLES = {
    "Acceleration x: {}, y: {}, z: {} m/s^2": tuple(f"Acceleration {axis}" for axis in XYZ),
    "Accel: {}, {}, {}": (),
    "Accel {}, {}, {}": (),
    "MPU6050 #1: {} {} {}": (),
    "{}g,{}g,{}g": (),
    "{}, {}, {} g": (),
    "{} m/s2; {} m/s2; {} m/s2": (),
    "[{}, {}, {}]": (),
    "({} {} {})": (),
    "<{},{},{}>": (),
    "${},{},{}*": (),
    "x{}y{}z{}": XYZ,
    "x {}, y {}, z {}": XYZ,
    "emg1:{} emg2:{} emg3:{}": ("emg1", "emg2", "emg3"),
    "ch 1 = {}, ch 2 = {}, ch 3 = {}": ("ch 1", "ch 2", "ch 3"),
    '{{"x":{},"y":{},"z":{}}}': XYZ,
    "{{'acc': [{}, {}, {}]}}": (),
    "x: {}\ny: {}\nz: {}": XYZ,
    ">x:{}\n>y:{}\n>z:{}": XYZ,
    "Reading:\nx = {} g\ny = {} g\nz = {} g\n": XYZ,
    "Accel: {} {}\nTemperature: {} degC\n": ("Accel 1", "Accel 2", "Temperature"),
    "I ({time}) imu: x={} y={} z={}": XYZ,
    "[10:07:{second:06.3f}] x={} y={} z={}": XYZ,
    "Sample {time}: {}, {}, {}": (),
}


def print_rows(style: str, rows=X) -> list[str]:
    return [
        style.format(*row, time=1000 + 10 * index, second=index / 100)
        for index, row in enumerate(rows.tolist())
    ]


@pytest.mark.parametrize("style", STYLES)
def test_a_style_is_read_by_its_numbers(style, tmp_path):
    data = read(write(tmp_path / "log.txt", *BOOT_TEXT, *print_rows(style)))
    (recording,) = data.recordings
    np.testing.assert_array_equal(recording.readings, X)
    assert data.axes == STYLES[style]


@pytest.mark.parametrize(
    "style",
    [
        "[{}, {}, {}]",
        "X{}Y{}Z{}",
        "Accel: {},{},{}",
        "Accel {}, {}, {}",
        "{}:{}:{}",
        "It is at {} and {} and {} mg",
        "{}mg {}mg {}mg",
    ],
)
def test_whole_numbers_are_read_for_a_model_too(style):
    counts = (X * 8).astype(int)
    text = "\n".join([*print_rows(style, counts), ""])
    np.testing.assert_array_equal(read_log(text.encode(), "log", ColumnSelection(3))[0], counts)


def test_decimal_commas_are_not_separators(tmp_path):
    lines = [line.replace(".", ",") for line in print_rows("x: {} y: {} z: {}")]
    np.testing.assert_array_equal(read(write(tmp_path / "a.txt", *lines)).recordings[0].readings, X)


@pytest.mark.parametrize(
    "style",
    [
        '{{"acc":{{"x":{},"y":{},"z":{}}},"gyro":{{"x":{},"y":{},"z":{}}}}}',
        "acc: x={} y={} z={}\ngyro: x={} y={} z={}",
        "acc:\nx={} y={} z={}\ngyro:\nx={} y={} z={}",
    ],
)
def test_two_sensors_with_the_same_names_stay_apart(style, tmp_path):
    data = read(write(tmp_path / "log.txt", *print_rows(style, noise(0, axes=6))))
    assert data.axes == tuple(f"{sensor} {axis}" for sensor in ("acc", "gyro") for axis in XYZ)
    np.testing.assert_array_equal(data.recordings[0].readings, noise(0, axes=6))


def test_a_reading_that_lacks_a_line_is_left_out_whole(tmp_path):
    lines = "\n".join(print_rows("x: {}\ny: {}\nz: {}")).split("\n")
    data = read(write(tmp_path / "log.txt", *lines[1:61], *lines[62:-1]))
    np.testing.assert_array_equal(data.recordings[0].readings, np.delete(X, [0, 20, 99], axis=0))
    assert any("left out damaged lines: line 60" in note for note in data.notes)


@pytest.mark.parametrize("piece", ["[1.5, 2.5", "2.5, 3.5]", "[1.5, 2.5, 3.5][1.5, 2.5, 3.5]"])
def test_a_piece_of_a_line_is_damage(piece, tmp_path):
    lines = print_rows("[{}, {}, {}]")
    data = read(write(tmp_path / "log.txt", *lines[:40], piece, *lines[40:]))
    np.testing.assert_array_equal(data.recordings[0].readings, X)
    assert "log.txt: left out damaged lines: line 41" in data.notes


def test_empty_lines_divide_takes_of_several_lines_for_each_reading(tmp_path):
    takes = (print_rows("x: {}\ny: {}\nz: {}", noise(seed, 30)) for seed in range(4))
    data = read(write(tmp_path / "log.txt", *(line for take in takes for line in (*take, ""))))
    assert list_lengths(data) == [30] * 4


def test_a_word_after_a_name_is_a_value(tmp_path):
    walk, run = (print_rows('{{"x":{},"y":{},"z":{},"label":"%s"}}' % x) for x in ("walk", "run"))  # noqa: UP031
    data = read(write(tmp_path / "log.txt", *walk[:50], *run[50:]))
    assert data.recordings[0].labels.tolist() == [1] * 50 + [0] * 50


def test_headings_name_printed_values(tmp_path):
    data = read(write(tmp_path / "log.txt", "z;y;x", *print_rows("{} g;{} g;{} g")))
    np.testing.assert_array_equal(data.recordings[0].readings, X[:, ::-1])


@pytest.mark.parametrize(
    ("headings", "style"),
    [
        (["x,y,z,link"], "{},{},{},rssi=-4{time}"),
        (["x,y,z,weight"], "{},{},{},1.5 kg"),
        ([], "{},{},{},3.7 V"),
        ([], "{},{},{},rpm=900"),
        ([], "{},{},{},speed 1.5"),
        ([], "AA:BB:1C:2D:33:4F,{},{},{}"),
        ([], "2026-03-04T10:07:{second:06.3f}+01:00,{},{},{}"),
        ([], '{},{},{},"59 C, 1 mm, 13 kg, no 25"'),
        ([], "Jogging,{},{},{};"),
        ([], "row {time},{},{},{}"),
        ([], "user 1,{},{},{},12.png"),
    ],
)
def test_a_table_with_numbers_in_its_text_stays_a_table(headings, style, tmp_path):
    data = read(write(tmp_path / "log.csv", *headings, *print_rows(style)))
    np.testing.assert_array_equal(data.recordings[0].readings, X)


def test_a_number_in_a_leading_label_is_no_input(tmp_path):
    for seed, label in enumerate(("idle 1.5", "wave 2.5")):
        lines = print_rows(label + ",{:.3f},{:.3f},{:.3f}", noise(seed))
        write(tmp_path / label[:4] / "1.csv", *lines)
    data = read(tmp_path)
    assert data.classes == ("idle", "wave")
    np.testing.assert_array_equal(data.recordings[0].readings, X)


def test_a_first_axis_at_rest_is_no_label():
    text = "\n".join([*print_rows("Accel 0.000, {:.3f}, {:.3f}"), ""])
    readings = read_log(text.encode(), "log", ColumnSelection(3))[0]
    np.testing.assert_array_equal(readings, np.column_stack([np.zeros(len(X)), X[:, :2]]))
