"""Logs as they come from a serial port, and folders with a few bad files."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.fuzz.data_sets.layouts import encode_wav
from tests.fuzz.data_sets.mishaps import BOOT_TEXT
from tests.support.samples.files import spec
from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import load_recording_part, read_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader

X = noise(0)
LINES = to_lines(X)


def read_for_model(*lines: str) -> tuple[np.ndarray, tuple[str, ...]]:
    return read_log("\n".join([*lines, ""]).encode("latin-1"), "log.csv", ColumnSelection(3))


def load_for_window(data: bytes, *shape: int):
    ends = ModelTensors([spec(1, *shape)], spec(1, 2), classes=("a", "b"))
    return load(ExcerptReader(Excerpt.whole(data)), "logs", ends)


@pytest.mark.parametrize(
    "line", ["1.0,2.0", "1.0,2.0,3.04.0,5.0,6.0", "1.0,,", "1.0,nan,2.0", "1.0,ovf,2.0", "1\0,2,3"]
)
def test_a_damaged_line_is_left_out_and_named(line):
    readings, remarks = read_for_model("x,y,z", *LINES[:40], line, *LINES[40:])
    np.testing.assert_array_equal(readings, X)
    assert "left out damaged lines: line 42" in remarks


@pytest.mark.parametrize(
    "start", [BOOT_TEXT, BOOT_TEXT * 12, ["\0\x80\xfe"], ["one, two, three", "Ready"], ["5,1.0"]]
)
def test_the_headings_nearest_to_the_numbers_count(start):
    np.testing.assert_array_equal(read_for_model(*start, "z,y,x", *LINES)[0], X[:, ::-1])


def test_boot_noise_does_not_garble_headings_in_utf8(tmp_path):
    text = "\n".join(["Süd,Öst,Höhe", *LINES, ""])
    (tmp_path / "log.csv").write_bytes(b"\xe0\0\x80\xfe\x03rl\n" + text.encode())
    assert read(tmp_path / "log.csv").axes == ("Süd", "Öst", "Höhe")


def test_headings_may_follow_the_output_from_before_a_reset():
    readings, _ = read_for_model(*LINES[:3], *BOOT_TEXT, "z,y,x", *LINES[3:])
    np.testing.assert_array_equal(readings, X[:, ::-1])


@pytest.mark.parametrize(
    ("at", "message"),
    [
        (0, "clk_drv:0x00,q_drv:0x00,d_drv:0x00"),
        (0, "Sensor found, hold still, calibrating..."),
        (0, "Warning: no card, logging, to serial"),
        (5, "Warning, low battery, recharge"),
        (5, "one,two,three"),
    ],
)
def test_a_message_does_not_become_the_headings(at, message, tmp_path):
    data = read(write(tmp_path / "log.csv", *LINES[:at], message, *LINES[at:]))
    assert data.axes == ()
    (recording,) = data.recordings
    np.testing.assert_array_equal(recording.readings, X)
    assert any("left out line" in each and f"line {at + 1}" in each for each in data.notes)


def test_boot_text_does_not_become_the_heading_of_a_single_column(tmp_path):
    data = read(write(tmp_path / "log.csv", *BOOT_TEXT, "Sensor found!", *to_lines(X[:, 0])))
    assert data.axes == ()
    np.testing.assert_array_equal(data.recordings[0].readings, X[:, :1])


def test_words_above_one_log_are_a_message_if_the_others_have_no_headings(tmp_path):
    write(tmp_path / "up.csv", "Hello, sensor found, go", *LINES)
    write(tmp_path / "down.csv", *to_lines(noise(1, 90)))
    data = read(tmp_path)
    assert (data.axes, sorted(list_lengths(data))) == ((), [90, 100])


@pytest.mark.parametrize(
    "start", [["setpoint,error,output"], ["imu:1,emg:2,ecg:3"], ["# rig 2", "ch:1,ch:2,ch:3"]]
)
def test_unusual_headings_are_no_message(start, tmp_path):
    assert read(write(tmp_path / "log.csv", *start, *LINES)).axes == tuple(start[-1].split(","))


def test_unusual_headings_may_come_late_if_other_logs_have_them(tmp_path):
    write(tmp_path / "up.csv", "thumb,ring,little", *to_lines(noise(1)))
    write(tmp_path / "down.csv", "thumb,ring,little", *to_lines(noise(2)))
    write(tmp_path / "left.csv", *LINES[:3], "thumb,ring,little", *LINES[3:])
    assert read(tmp_path).classes == ("down", "left", "up")


@pytest.mark.parametrize("divider", ["", "Motion detected"])
def test_a_warning_within_a_take_does_not_divide_it(divider, tmp_path):
    lengths = [68, 64, 60, 63, 66, 62, 65]
    lines = [x for at, rows in enumerate(lengths) for x in (*to_lines(noise(at, rows)), divider)]
    lines.insert(4, "Low battery")
    assert list_lengths(read(write(tmp_path / "log.csv", "x,y,z", *lines))) == lengths


def test_a_capture_may_begin_within_a_number():
    lines = [",".join(f"{value:.3f}" for value in row) for row in X]
    np.testing.assert_array_equal(read_for_model("125,1.000,2.000", *lines)[0], X)


@pytest.mark.parametrize(
    "form",
    ["z:{},y:{},x:{}", "z:{} y:{} x:{}", "Z: {}\tY: {}\tX: {} g", "z = {} | y = {} | x = {}"],
)
def test_values_may_have_names(form):
    """The first two forms are those of Arduino's Serial Plotter."""
    np.testing.assert_array_equal(read_for_model(*(form.format(*x) for x in X))[0], X[:, ::-1])


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (["1,2"] * 8, "log.csv: line 52 has 2 columns, not 3; 8 of 108 lines are damaged"),
        (["y,x,z"], "log.csv: line 52 has the headings in another order"),
    ],
)
def test_what_cannot_be_trusted_is_refused(lines, said):
    with pytest.raises(UsageError, match=said):
        read_for_model("x,y,z", *LINES[:50], *lines, *LINES[50:])


def test_a_table_of_samples_loses_no_row():
    with pytest.raises(UsageError, match="line 51 has 2 columns"):
        load_for_window("\n".join([*LINES[:50], "1,2", *LINES[50:]]).encode(), 3)


def test_a_short_line_is_left_out_although_only_text_seems_to_be_missing(tmp_path):
    lines = to_lines(X, ["walk"] * 100)
    lines[40] = "1.0,2.0,3.0"
    data = read(write(tmp_path / "log.csv", "x,y,z,label", *lines))
    np.testing.assert_array_equal(data.recordings[0].readings, np.delete(X, 40, axis=0))
    assert "log.csv: left out damaged lines: line 42" in data.notes


def test_a_cut_label_is_no_class(tmp_path):
    labels = ["walk"] * 30 + ["wa"] + ["walk"] * 19 + ["run"] * 50
    data = read(write(tmp_path / "log.csv", "x,y,z,label", *to_lines(X, labels)))
    assert data.classes == ("run", "walk")
    assert data.recordings[0].labels.tolist() == [1] * 49 + [0] * 50


def test_events_keep_their_time_after_merged_lines():
    text = "\n".join([*LINES[:40], LINES[40] + LINES[41], *LINES[42:]])
    ends = ModelTensors([spec(1, 3)], sensor=Sensor(rate=10))
    ends = replace(ends, needs_clock=True)
    clock = load_recording_part(Excerpt.whole(text.encode()), "log.csv", ends, CutSettings()).clock
    assert np.interp([2, 8], clock.lags[0], clock.lags[1]) == pytest.approx([0, 0.2])


def test_a_bad_log_shifts_no_label(tmp_path):
    for at, name in enumerate("aaabbb"):
        write(
            tmp_path / f"{name}/{at}.csv",
            *to_lines(np.full((10, 3), at)),
            *["?,1,2", "1,1,1"] * (at == 1),
        )
    found = load_for_window(open_samples(tmp_path, "data").data, 10, 3)
    assert found.inputs[0][:, 0, 0, 0].tolist() == [0, 3, 4, 2, 5]
    assert found.labels.ravel().tolist() == [0, 1, 1, 0, 1]
    assert any("a/1.csv: line 11" in each for each in found.remarks)


def test_one_empty_recording_is_left_out_but_not_many(tmp_path):
    for at, name in enumerate("aaabbb"):
        write(tmp_path / f"{name}/{at}.wav").write_bytes(encode_wav(bytes([at, 0] * 50 * at)))
    write(tmp_path / "a/phone.m4a")
    data = read(tmp_path)
    assert [int(each.labels[0]) for each in data.recordings] == [0, 0, 1, 1, 1]
    note = "a/0.wav: the WAV file holds no samples, so the file was left out. Record it again"
    assert note in data.notes
    assert any("a/phone.m4a" in each for each in data.notes)
    (tmp_path / "b/5.wav").write_bytes(b"")
    with pytest.raises(UsageError, match="holds no samples"):
        read(tmp_path)


def test_a_folder_of_m4a_files_gets_the_cause(tmp_path):
    write(tmp_path / "yes/1.m4a")
    with pytest.raises(UsageError, match=r"convert recordings such as 1\.m4a to WAV"):
        read(tmp_path)


@pytest.mark.parametrize(
    ("suffix", "advice"), [("json", "only Edge Impulse's JSON is read"), ("mat", "convert files")]
)
def test_a_folder_of_unreadable_files_is_told_their_kind_and_number(suffix, advice, tmp_path):
    for number in range(6):
        write(tmp_path / f"{number % 2}/{number}.{suffix}", '{"data": [[1, 2, 3]]}')
    write(tmp_path / "README")
    with pytest.raises(
        UsageError, match=f"only 6 .{suffix} files, 1 file without a suffix: {advice}"
    ):
        read(tmp_path)


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
@pytest.mark.parametrize("names", [("x (m/s²)", "Field µT"), ("x (m/s2)", "field µt")])
def test_columns_are_found_by_headings_with_special_characters(encoding, names):
    lines = ["Field µT;other;x (m/s²)", *(f"{row};7;{-row}" for row in range(20))]
    selection = ColumnSelection(2, columns=names)
    readings, _ = read_log("\n".join(lines).encode(encoding), "log.csv", selection)
    assert readings.tolist() == [[-row, row] for row in range(20)]
