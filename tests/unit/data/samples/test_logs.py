"""Sensors' logs: the choice of columns, time stamps, and the exports of common loggers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.loading import load_samples
from tinymlaas import compute_features, read_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest, Window
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.loading import load, load_excerpt
from tinymlaas.data.samples.recordings import load_recording_part
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.prepare.quantise.calibration import load_calibration

XYZ = np.random.default_rng(0).integers(-79, 79, (200, 3)) / 8
N = np.arange(200)
MOTION = {"kind": "motion", "sample_rate": 50, "axes": 3, "resolution": 0.125, "window": 64}


def _spec(*shape: int) -> TensorSpec:
    return TensorSpec(name="in", shape=shape, dtype=DType.FLOAT32)


def _text(header: str, rows: Iterable[Sequence[object]]) -> str:
    return "".join(f"{line}\n" for line in (header, *(",".join(map(str, row)) for row in rows)))


def _table(header: str, *columns: np.ndarray) -> str:
    return _text(header, np.column_stack(columns).tolist())


def _read(text: str, *, limit: int | None = None, **sensor: object):
    """Return the readings that a stream of three axes at 50 Hz gets, its labels and the notes."""
    ends = ModelTensors([_spec(1, 4, 3)], sensor=Sensor.model_validate({"rate": 50, **sensor}))
    window = Window(inputs=(0,), axis=1, length=16, hop=4)
    found = load_recording_part(
        Excerpt.whole(text.encode()), "a.csv", ends, CutSettings(window, limit)
    )
    return found.inputs[0].reshape(-1, 3), found.labels, "\n".join(found.remarks)


def _date(n: int) -> str:
    return (datetime(2024, 7, 1, 9) + timedelta(seconds=n / 50)).isoformat(timespec="milliseconds")


# Sensor Logger: "Accelerometer.csv", as quoted in public repositories; `time` is in ns.
SENSOR_LOGGER = _text(
    "time,seconds_elapsed,z,y,x",
    ((1728216191123456789 + n * 20_000_000, n / 50, *XYZ[n, ::-1]) for n in range(200)),
)
# phyphox: "Raw Data.csv" of the experiment "Acceleration with g", as quoted in public repositories.
PHYPHOX = _text(
    '"Time (s)","Acceleration x (m/s^2)","Acceleration y (m/s^2)","Acceleration z (m/s^2)",'
    '"Absolute acceleration (m/s^2)"',
    ([f"{v:.9E}" for v in (n / 50, *XYZ[n], np.linalg.norm(XYZ[n]))] for n in range(200)),
)
# MetaWear: files "…_MetaWear_…_Accelerometer_12.500Hz_1.4.4.csv" of MbientLab's app, likewise.
METAWEAR = _text(
    "epoch (ms),time (01:00),elapsed (s),x-axis (g),y-axis (g),z-axis (g)",
    (
        (1719817809956 + 20 * n, _date(n), *(f"{v:.3f}" for v in (n / 50, *XYZ[n])))
        for n in N.tolist()
    ),
)
EXPORTS = {
    "Sensor Logger": SENSOR_LOGGER,
    "phyphox": PHYPHOX,
    "phyphox with decimal commas": PHYPHOX.replace(",", ";").replace(".", ","),
    "MetaWear": METAWEAR,
    "MetaWear with points in times": METAWEAR.replace(":", "."),
}


@pytest.mark.parametrize("logger", EXPORTS)
def test_sensor_logger_exports_are_read_unedited(logger: str) -> None:
    readings, labels, notes = _read(EXPORTS[logger])
    np.testing.assert_array_equal(readings, XYZ)
    assert labels is None
    assert "columns used" in notes
    assert "a.csv:" not in notes  # nothing is wrong with the time


@pytest.mark.parametrize("logger", ["phyphox", "MetaWear"])
def test_a_last_line_may_be_cut_off_anywhere(logger: str) -> None:
    text = EXPORTS[logger]
    # In phyphox's exponent only the unused last column is affected.
    for cut in range(5 if logger == "phyphox" else 2, len(text.splitlines()[-1]) + 1):
        readings, _, notes = _read(text[:-cut])
        np.testing.assert_array_equal(readings, XYZ[:-1])
        assert "last line, 201, is cut off" in notes
    np.testing.assert_array_equal(_read(text[:-1])[0], XYZ)


@pytest.mark.parametrize(
    ("header", "columns"),
    [
        ("x,y,z,timestamp", (XYZ, N * 20)),
        ("epoch,X,Y,Z", (1.7e9 + N / 50, XYZ)),
        ("accZ,accX,t,accY", (XYZ[:, 2], XYZ[:, 0], N * 20, XYZ[:, 1])),
        ("timeMs,ax,ay,az,T", (N * 20, XYZ, N)),
        ("time since start,a,b,c", (N * 20, XYZ)),
    ],
)
def test_columns_are_chosen_by_their_headings(header: str, columns: tuple) -> None:
    readings, labels, _ = _read(_table(header, *columns))
    np.testing.assert_array_equal(readings, XYZ)
    assert labels is None


def test_ambiguous_columns_need_the_columns_option() -> None:
    six = _table("timestamp,accX,accY,accZ,gyrX (rad/s),gyrY,gyrZ", N * 20, -XYZ, XYZ)
    with pytest.raises(UsageError, match='as in --columns "accX,accY,accZ"'):
        _read(six)
    for columns in (("gyrx", "gyrY", "gyrZ"), ("5", "6", "7")):
        np.testing.assert_array_equal(_read(six, columns=columns)[0], XYZ)
    with pytest.raises(UsageError, match="no column of numbers 'magX'"):
        _read(six, columns=("magX", "gyrY", "gyrZ"))
    with pytest.raises(UsageError, match="names 2 columns, but a reading has 3"):
        _read(six, columns=("gyrY", "gyrZ"))
    with pytest.raises(UsageError, match="an input only if --columns names it"):
        _read(_table("time,ax,ay", N / 50, XYZ[:, :2]))


@pytest.mark.parametrize("header", ["time,a,y", "x,z,y"])
def test_in_a_table_of_samples_y_is_still_the_label(header: str) -> None:
    found = load_samples(_table(header, XYZ[:, :2], N % 2).encode(), "a.csv", [_spec(1, 2)])
    np.testing.assert_array_equal(found.samples[5][0][0], XYZ[5, :2])
    np.testing.assert_array_equal(found.labels, N % 2)


def test_columns_are_chosen_in_a_table_of_samples_too() -> None:
    file = ExcerptReader(Excerpt.whole(_table("a,b,c,label", XYZ, N % 2).encode()))
    found = load(file, "a.csv", ModelTensors([_spec(1, 2)], sensor=Sensor(columns=("c", "a"))))
    np.testing.assert_array_equal(found.inputs[0][:, 0], XYZ[:, [2, 0]])
    np.testing.assert_array_equal(found.labels, N % 2)


@pytest.mark.parametrize(("rate", "heading", "unit"), [(200, "time (s)", 1), (31.25, "time", 1e6)])
def test_log_with_another_rate_is_resampled(rate: float, heading: str, unit: float) -> None:
    def motion(seconds: np.ndarray) -> np.ndarray:
        return np.sin(2 * np.pi * seconds[:, None] * [1, 2, 5]) + np.array([0, 0, 9.8])

    seconds = np.arange(int(8 * rate)) / rate
    text = _table(f"{heading},x,y,z,label", seconds * unit, motion(seconds), seconds >= 4)
    readings, labels, notes = _read(text)
    assert f"show {rate:g} Hz, so it was resampled to 50 Hz" in notes
    np.testing.assert_allclose(readings[80:320], motion(np.arange(80, 320) / 50), atol=2e-3)
    np.testing.assert_array_equal(labels[:400], np.arange(400) >= 200)


def test_the_newest_row_may_be_first() -> None:
    text = _table("time (ms),x,y,z,label", N[::-1] * 20, XYZ[::-1], N[::-1] < 3)
    readings, labels, notes = _read(text, limit=2)
    np.testing.assert_array_equal(readings, XYZ[:8])
    np.testing.assert_array_equal(labels, N[:8] < 3)
    assert "runs backwards" in notes


@pytest.mark.parametrize(
    ("stamps", "note"),
    [
        (N * 20 + (N >= 70) * 1000, "1 place, first after line 71: the missing readings, about 50"),
        (N % 100 * 20, "jumps back in 1 place, first after line 101"),
        (N, "the unit of 'timestamp' is not known"),
        (N * 0, "never changes"),
        (N * 20 + np.random.default_rng(1).integers(-4, 5, 200), None),
        (N // 4 * 80 + N % 4, None),  # packets of four readings
        (N // 50 + 1_700_000_000, None),  # whole seconds
    ],
)
def test_uneven_time_stamps_leave_the_readings_alone(stamps: np.ndarray, note: str | None) -> None:
    readings, _, notes = _read(_table("timestamp,x,y,z", stamps, XYZ))
    np.testing.assert_array_equal(readings, XYZ)
    assert note in notes if note else "a.csv:" not in notes


def test_dates_are_time_stamps_too() -> None:
    assert (
        "show 25 Hz" in _read(_text("time,x,y,z", ((_date(2 * n), *XYZ[n]) for n in range(200))))[2]
    )


@pytest.mark.parametrize(
    ("heading", "form"),
    [
        ("time", "%M:%S.%f"),
        ("time", "%M:%S"),
        ("Zeit", "%H:%M:%S"),
        ("when", "%I:%M:%S.%f %p"),
        ("timestamp", "%d/%m/%Y %H:%M:%S.%f"),
        ("timestamp", "%m/%d/%y %H:%M:%S.%f"),
        ("Datum,Uhrzeit", "%d.%m.%Y,%H:%M:%S.%f"),
        ("recorded", "%d-%b-%Y %H:%M:%S.%f"),
    ],
)
def test_clocks_are_read_across_midnight_in_usual_notations(heading: str, form: str) -> None:
    start = datetime(2026, 3, 4, 23, 59, 56)
    rows = (((start + timedelta(seconds=n / 100)).strftime(form), 0, 0, 1) for n in range(800))
    readings, _, notes = _read(_text(f"{heading},x,y,z", rows))
    assert len(readings) == 400
    assert notes.count("a.csv:") == 1
    assert "show 100 Hz" in notes


def test_a_time_column_in_any_language_is_found_by_its_unit() -> None:
    assert "show 100 Hz" in _read(_table("a,b,c,Aika (s)", XYZ, N / 100))[2]


def test_hours_and_minutes_are_told_from_minutes_and_seconds_by_the_rate() -> None:
    text = _text("time,x,y,z", ((f"{7 + n // 60:02}:{n % 60:02}", *XYZ[n]) for n in range(200)))
    for rate in (1, 1 / 60):
        readings, _, notes = _read(text, rate=rate)
        np.testing.assert_array_equal(readings, XYZ)
        assert "a.csv:" not in notes


@pytest.mark.parametrize("header", ["", "10:07:00.900 -> aX,aY,aZ\n"])
def test_the_serial_monitors_time_stamps_give_the_rate(header: str) -> None:
    # "Show timestamp" of the Arduino IDE writes "HH:mm:ss.SSS -> " before each line.
    lines = (f"10:07:{1 + n / 100:06.3f} -> 0.5,-1.0,9.8\r\n" for n in range(200))
    readings, _, notes = _read(header + "".join(lines))
    np.testing.assert_allclose(readings, [[0.5, -1, 9.8]] * 100, atol=1e-3)
    assert "show 100 Hz" in notes


@pytest.mark.parametrize(
    ("text", "rate", "why"),
    [
        (_table("x,y,z", XYZ), 50, "no column is headed as the time"),
        (
            _text("time,x,y,z", (("noon", *row) for row in XYZ)),
            50,
            "'noon' in 'time' is not a time",
        ),
        (_table("time,x,y,z", N, XYZ), None, "the model does not state one"),
    ],
    ids=range(3),
)
def test_a_rate_that_cannot_be_checked_is_named_with_the_cause(text, rate, why) -> None:
    notes = _read(text, rate=rate)[2]
    assert "the rate was not checked" in notes
    assert why in notes


def test_a_wrong_unit_is_refused() -> None:
    with pytest.raises(UsageError, match=r"show 0.05 Hz.* check the unit in the heading"):
        _read(_table("time (s),x,y,z", N * 20, XYZ))


def test_every_reader_gets_the_same_windows_from_a_log(tmp_path: Path) -> None:
    features, windows = read_features(MOTION), XYZ[:192].reshape(3, 64, 3)
    expected, data = compute_features(features, windows)[:, 0], SENSOR_LOGGER.encode()
    network = _spec(1, features.definition.width)
    made = front_end(features, network, continuous=False, fpu=True)
    run = load_excerpt(Excerpt.whole(data), "a.csv", ModelTensors([made.input], front_end=made), 2)
    np.testing.assert_array_equal(run.inputs[0][:, 0], windows[:2] * 8)
    calibration = load_calibration(data, "a.csv", [network], _spec(1, 2), features=features)
    np.testing.assert_array_equal([each[0][0] for each in calibration.samples.samples], expected)
    (tmp_path / "a.csv").write_bytes(data)
    with pytest.warns(UserWarning, match="is the time|order:? x, y, z"):
        np.testing.assert_array_equal(compute_features(features, tmp_path / "a.csv"), expected)


def test_calibration_with_ambiguous_columns_needs_the_columns_option() -> None:
    six = _table("time,ax,ay,az,gx,gy,gz", N * 20, -XYZ, XYZ).encode()
    given, stream = (six, "a.csv", [_spec(1, 16, 3)], _spec(1, 2)), StreamRequest(hop=8)
    with pytest.raises(UsageError, match="--columns"):
        load_calibration(*given, stream=stream)
    found = load_calibration(*given, stream=stream, sensor=Sensor(columns=("gx", "gy", "gz")))
    np.testing.assert_array_equal(found.samples.samples[1][0][0], XYZ[8:24])


@pytest.mark.parametrize("above", ["Walk to work,,,,", "Clock,,Acceleration,,"])
def test_headings_are_found_below_a_title(above: str) -> None:
    readings, _, notes = _read(f"{above}\n{PHYPHOX}")
    np.testing.assert_array_equal(readings, XYZ)
    assert "lines 1 to 2 were read as a header" in notes


def test_a_missing_time_stamp_does_not_hide_the_rate() -> None:
    stamps = N / 100
    expected, _, _ = _read(_table("time (s),x,y,z", stamps, XYZ))
    stamps[[0, 77]] = np.nan
    readings, _, notes = _read(_table("time (s),x,y,z", stamps, XYZ))
    assert len(readings) == 100
    np.testing.assert_allclose(readings, expected, atol=1e-4)
    assert "the time was checked on the other rows" in notes


def test_sorted_axes_say_how_to_keep_the_order_of_the_file() -> None:
    text = _table("z,y,x", XYZ)
    readings, _, notes = _read(text)
    np.testing.assert_array_equal(readings, XYZ[:, ::-1])
    assert 'give --columns "z,y,x"' in notes
    np.testing.assert_array_equal(_read(text, columns=("z", "y", "x"))[0], XYZ)


@pytest.mark.parametrize(("rate", "first"), [(100, 0), (100, 73), (46, 0), (25, 24)])
def test_whole_seconds_give_the_true_rate(rate: int, first: int) -> None:
    rows = ((f"12:00:{n // rate:02d}", 0, 0, 1) for n in range(first, 12 * rate))
    notes = _read(_text("time,x,y,z", rows))[2]
    assert f"show {rate} Hz, so it was resampled" in notes
    assert "'time' is the time" in notes
    assert "not read" not in notes


def _labelled(text: str, *, any_labels: bool = False):
    ends = ModelTensors([_spec(1, 4, 3)], _spec(1, 2), classes=("sit", "walk"))
    window = Window(inputs=(0,), axis=1, length=16, hop=4)
    file = Excerpt.whole(text.encode())
    return load_recording_part(
        file, "a.csv", replace(ends, any_labels=any_labels), CutSettings(window)
    )


def test_a_last_line_may_be_cut_off_in_its_label() -> None:
    text = _text("x,y,z,label", ((*XYZ[n], "sit" if n < 90 else "walk") for n in range(200)))
    for cut in range(1, 6):
        found = _labelled(text[:-cut])
        np.testing.assert_array_equal(found.labels, (N >= 90)[: 200 if cut == 1 else 199])
        assert ("is cut off" in " ".join(found.remarks)) == (cut > 1)


def test_an_unknown_label_is_named_with_its_line() -> None:
    words = _text("x,y,z,label", ((*XYZ[n], "run" if n > 76 else "sit") for n in range(200)))
    assert _labelled(words).unlabelled.startswith("line 79: label 'run' is not one of")
    assert _labelled(words.replace("\n", "\n\n", 3)).unlabelled.startswith("line 82: ")
    with pytest.raises(UsageError, match="line 152: label 5 is not a class"):
        _labelled(_table("x,y,z,label", XYZ, (N == 150) * 5))


def test_a_spreadsheets_total_is_no_reading_and_labels_may_have_another_case() -> None:
    text = _text("time,x,y,z,label", ((_date(n), *XYZ[n], "Walk") for n in range(200)))
    found = _labelled(f"{text}Total,1,2,3,\n")
    assert found.labels.tolist() == [1] * 200
    assert "its last line, 202, is a total and was not read" in found.remarks


def test_numbered_labels_may_be_left_empty() -> None:
    labels = ["1" if n < 70 else "" for n in range(200)]
    text = _text("x,y,z,label", ((*XYZ[n], labels[n]) for n in range(200)))
    found = _labelled(text, any_labels=True)
    assert [found.words[at] for at in found.labels] == labels
