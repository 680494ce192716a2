"""The files of several sensors are joined by time stamps, if a pattern or an index says so."""

from __future__ import annotations

import re
import shlex
import shutil
from datetime import UTC, datetime
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import read
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import parse_file_pattern
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import IndexFile, ModelTensors, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.training_sets.summary import summarise_recordings
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.data.user_files.excerpts import ExcerptReader

PATTERN = "*_{sensor:acc,gyr}.csv"
AXES = tuple(f"{sensor} {axis}" for sensor in ("acc", "gyr") for axis in "xyz")
HERTZ = np.array([1.3, 4.1, 9.7, 0.7, 5.3, 11.0])
EPOCH = 1_760_000_000


def move(seconds: np.ndarray) -> np.ndarray:
    """Return the true readings of all six axes."""
    return np.sin(2 * np.pi * HERTZ * seconds[:, None] + np.arange(6)) + np.array(
        [0, 0, 9.8, 0, 0, 0]
    )


def write_table(path: Path, heading: str, *columns: np.ndarray) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    np.savetxt(path, np.column_stack(columns), "%.6f", ",", header=heading, comments="")


def write_pair(folder: Path, form: str = "walk/1_{}.csv", delay: float = 0.13) -> None:
    """Write four seconds of an accelerometer at 50 Hz, and of a later gyroscope at 104 Hz."""
    slow = np.arange(200) / 50
    fast = delay + np.arange(416) / 104
    # Without noise of its own, a recording would be a copy of the others.
    noise = np.random.default_rng([*form.encode()]).uniform(-0.002, 0.002, (416, 3))
    write_table(folder / form.format("acc"), "time,x,y,z", slow, move(slow)[:, :3] + noise[:200])
    write_table(folder / form.format("gyr"), "time,x,y,z", fast, move(fast)[:, 3:] + noise)


def write_classes(folder: Path, form: str = "{label}/{take}_{{}}.csv") -> None:
    for label in ("run", "walk"):
        for take in range(3):
            write_pair(folder, form.format(label=label, take=take))


def find_advised_pattern(folder: Path, pattern: str | None = None) -> str:
    with pytest.raises(UsageError) as refusal:
        read(folder, file_pattern=pattern)
    return shlex.split(re.search("--file-pattern ('.*?')", str(refusal.value))[1])[0]


@pytest.mark.parametrize("seed", range(12))
def test_sensors_with_other_rates_starts_and_a_gap_give_the_true_signal(seed, tmp_path):
    random = np.random.default_rng(seed)
    rates = random.permutation([50, 104] if seed < 6 else random.choice([50, 62.5, 100, 200], 2))
    stamps = [random.uniform(0, 1) + np.arange(round(10 * rate)) / rate for rate in rates]
    with_gap = seed % 2
    stamps[with_gap] = stamps[with_gap][np.abs(stamps[with_gap] - 5) > 0.6]
    for sensor, seconds, axes in zip(("acc", "gyr"), stamps, ([0, 1, 2], [3, 4, 5]), strict=True):
        # One clock counts from the start of its own file, and must not be taken.
        unit, factor = [("s", 1), ("ms", 1000), ("ns", 1e9)][random.integers(3)]
        clocks = (seconds - seconds[0], (EPOCH + seconds) * factor)
        rows = np.column_stack([*clocks, move(seconds)[:, axes]])[:: random.choice([1, -1])]
        write_table(tmp_path / f"walk/1_{sensor}.csv", f"elapsed (s),epoch ({unit}),x,y,z", rows)
    data = read(tmp_path, file_pattern=PATTERN)
    assert (data.axes, data.rate, data.classes) == (AXES, rates.max(), ("walk",))
    fastest = stamps[rates.argmax()]
    first = max(seconds[0] for seconds in stamps)
    last = min(seconds[-1] for seconds in stamps)
    gap = stamps[with_gap].searchsorted(5)
    before = fastest[(fastest >= first) & (fastest <= stamps[with_gap][gap - 1])]
    after = fastest[(fastest >= stamps[with_gap][gap]) & (fastest <= last)]
    assert [len(take.readings) for take in data.recordings] == [len(before), len(after)]
    for take, seconds in zip(data.recordings, (before, after), strict=True):
        errors = np.abs(take.readings - move(seconds))
        assert errors[30:-30].max() < 0.02
        assert errors.max() < 0.2  # at an end, the filter lacks the readings beyond


@pytest.mark.parametrize(("tick", "jitter"), [(0.001, 0.002), (1, 0)])
def test_coarse_or_unsteady_stamps_do_not_shift_the_sensors(tick, jitter, tmp_path):
    random = np.random.default_rng(0)
    for sensor, rate, start, axes in (("acc", 50, 0.6, slice(3)), ("gyr", 100, 0.2, slice(3, 6))):
        seconds = start + np.arange(10 * rate) / rate
        stamps = (seconds + 1e-9 + random.uniform(-jitter, jitter, len(seconds))) // tick * tick
        write_table(tmp_path / f"1_{sensor}.csv", "time (s),x,y,z", stamps, move(seconds)[:, axes])
    (take,) = read(tmp_path, file_pattern=PATTERN).recordings
    truth = move(0.2 + np.arange(1000) / 100)
    first = int(np.abs(truth[:50, 3:] - take.readings[0, 3:]).sum(axis=1).argmin())
    errors = take.readings - truth[first:][: len(take.readings)]
    assert len(errors) > 950
    assert np.sqrt(np.mean(errors[30:-30] ** 2)) < 0.012


@pytest.mark.parametrize("heading", ["date,elapsed (s)", "date,time", "timestamp,seconds"])
@pytest.mark.parametrize("precision", ["seconds", "milliseconds"])
def test_dates_align_files_whose_own_clocks_begin_at_zero(heading, precision, tmp_path):
    for sensor, rate, start, axes in (("acc", 50, 0, slice(3)), ("gyr", 100, 1.3, slice(3, 6))):
        seconds = start + np.arange(5 * rate) / rate
        lines = [f"{heading},x,y,z"]
        for second, reading in zip(seconds, move(seconds)[:, axes], strict=True):
            date = datetime.fromtimestamp(EPOCH + second, UTC).isoformat(timespec=precision)
            lines.append(",".join([date, *(f"{x:.4f}" for x in (second - start, *reading))]))
        (tmp_path / f"1_{sensor}.csv").write_text("\n".join(lines) + "\n")
    data = read(tmp_path, file_pattern=PATTERN)
    assert data.axes == AXES
    expected = move(1.3 + np.arange(300) / 100)
    np.testing.assert_allclose(data.recordings[0].readings[:300], expected, atol=0.02)


def test_the_milliseconds_of_a_slow_sensor_are_not_taken_for_microseconds(tmp_path):
    seconds = np.arange(1500) / 50
    write_table(tmp_path / "1_acc.csv", "time,x,y,z", seconds * 1000, move(seconds)[:, :3])
    write_table(tmp_path / "1_air.csv", "time,p", seconds[::50] * 1000, np.sin(seconds[::50] / 2))
    data = read(tmp_path, file_pattern="*_{sensor:acc,air}.csv")
    (take,) = data.recordings
    assert (data.rate, len(take.readings)) == (50, 1451)
    np.testing.assert_allclose(take.readings[250:1200, 3], np.sin(seconds[250:1200] / 2), atol=0.02)


def test_readings_that_were_stamped_in_packets_are_joined_at_their_true_rates(tmp_path):
    for sensor, rate, axes in (("acc", 50, slice(3)), ("gyr", 100, slice(3, 6))):
        rows = np.arange(5 * rate)
        places = rows % 10
        stamps = (rows - places + 9) / rate + places * 0.0002
        readings = move(rows / rate)[:, axes]
        write_table(tmp_path / f"1_{sensor}.csv", "time (s),x,y,z", stamps, readings)
    data = read(tmp_path, file_pattern=PATTERN)
    (take,) = data.recordings
    assert data.rate == 100
    np.testing.assert_allclose(take.readings[30:450], move(np.arange(30, 450) / 100), atol=0.02)


@pytest.mark.parametrize(
    ("sensors", "form", "pattern"),
    [
        (("left", "right"), "turn_{side}/{take}_{sensor}.csv", "*_{sensor:left,right}.csv"),
        (("1", "2"), "turn_{side}/imu{sensor}_take{take}.csv", "imu{sensor:1,2}_*.csv"),
    ],
)
def test_a_sensors_name_may_also_be_in_a_class_or_a_take(sensors, form, pattern, tmp_path):
    random = np.random.default_rng(0)
    pairs = {}
    for side, take in product(("left", "right"), (1, 2)):
        names = [form.format(side=side, take=take, sensor=sensor) for sensor in sensors]
        pairs[names[0]] = dict(zip(sensors, names, strict=True))
        for name in names:
            readings = random.normal(size=(100, 3))
            write_table(tmp_path / name, "time,x,y,z", np.arange(100) / 50, readings)
    data = read(tmp_path, file_pattern=pattern)
    assert (data.classes, data.sensors) == (("turn_left", "turn_right"), pairs)


def test_sensors_on_one_clock_keep_their_readings_and_the_labels_of_either(tmp_path):
    values = np.random.default_rng(0).normal(size=(300, 6)).round(3)
    seconds = np.arange(300) / 100
    write_table(tmp_path / "1_acc.csv", "time,x,y,z", seconds[10:], values[10:, :3])
    write_table(tmp_path / "1_gyr.csv", "time,x,y,z,label", seconds, values[:, 3:], seconds > 2)
    (take,) = read(tmp_path, file_pattern=PATTERN).recordings
    np.testing.assert_array_equal(take.readings, values[10:].astype(np.float32))
    np.testing.assert_array_equal(take.labels, seconds[10:] > 2)


def test_a_counter_of_the_slower_sensor_does_not_become_an_input(tmp_path):
    write_pair(tmp_path)
    seconds = np.arange(200) / 50
    spare_columns = (np.arange(200) + 700, np.arange(200) > 90)
    write_table(
        tmp_path / "walk/1_acc.csv",
        "time,x,y,z,packet,battery",
        seconds,
        move(seconds)[:, :3],
        *spare_columns,
    )
    assert read(tmp_path, file_pattern=PATTERN, label_column="none").axes == AXES


@pytest.mark.parametrize(
    "form",
    [
        "{label}/session{take}_{{}}.csv",
        "{label}/{{}}{take}.csv",
        "{label}_{take}_{{}}.csv",
        "{{}}-{label}-{take}.csv",
        "{label}/{take}/{{}}.csv",
        "{label}_{take}/{{}}.csv",
        "{{}}/{label}/{take}.csv",
        "{{0}}/{label}/data_{take}_{{0}}_phone.csv",
    ],
)
def test_the_refusal_offers_a_pattern_that_joins_the_users_files(form, tmp_path):
    write_classes(tmp_path, form)
    data = read(tmp_path, file_pattern=find_advised_pattern(tmp_path))
    assert (data.axes, data.classes, len(data.recordings)) == (AXES, ("run", "walk"), 6)
    assert not data.left_out


def test_the_offered_pattern_keeps_the_users_groups(tmp_path):
    write_classes(tmp_path, "{label}/anna{take}_{{}}.csv")
    data = read(tmp_path, file_pattern=find_advised_pattern(tmp_path, "{label}/{group}_*"))
    assert (data.axes, data.groups) == (AXES, ("anna0", "anna1", "anna2"))


def test_files_that_cannot_be_paired_get_a_pattern_for_one_sensor(tmp_path):
    write_classes(tmp_path)
    for path in tmp_path.glob("*/*gyr.csv"):
        path.rename(path.with_name(f"1{path.name}"))
    data = read(tmp_path, file_pattern=find_advised_pattern(tmp_path))
    assert (data.axes, len(data.recordings)) == (("x", "y", "z"), 6)


def test_files_whose_times_do_not_overlap_are_refused_by_name(tmp_path):
    write_classes(tmp_path)
    write_pair(tmp_path, "walk/1_{}.csv", delay=60)
    with pytest.raises(UsageError, match=r"walk/1_acc\.csv and walk/1_gyr\.csv") as refusal:
        read(tmp_path, file_pattern=PATTERN)
    assert Code.SENSORS_DO_NOT_OVERLAP.matches(refusal.value.reasons[0])
    index = IndexFile(
        "takes.csv", write_index(read(tmp_path, file_pattern=PATTERN, drafts_index=True))
    )
    assert len(read(tmp_path, index=index).recordings) == 5


@pytest.mark.parametrize("sensor", ["acc", "gyr"])
def test_a_recording_that_lacks_a_sensor_is_left_out_and_counted(sensor, tmp_path):
    write_classes(tmp_path)
    (tmp_path / f"walk/1_{sensor}.csv").unlink()
    data = read(tmp_path, file_pattern=PATTERN)
    assert (len(data.recordings), data.left_out.files) == (5, 1)
    assert any(f"no file of the sensor {sensor}" in note for note in data.notes)


@pytest.mark.parametrize(
    ("heading", "cause"),
    [("time,x,y,z", "jump back after line 201"), ("w,x,y,z", "no time stamps")],
)
def test_a_file_without_a_usable_clock_is_refused_with_the_cause(heading, cause, tmp_path):
    write_pair(tmp_path)
    seconds = np.arange(400) % 200 / 104
    write_table(tmp_path / "walk/1_gyr.csv", heading, seconds, move(seconds)[:, 3:])
    with pytest.raises(UsageError, match=rf"walk/1_gyr\.csv: .*{cause}"):
        read(tmp_path, file_pattern=PATTERN)


def test_an_index_joins_files_of_any_names_and_counts_the_rows_of_the_first(tmp_path):
    write_pair(tmp_path, "{}.csv")
    (tmp_path / "gyr.csv").rename(tmp_path / "later.csv")
    rows = "file,first_row,last_row,class,sensor:acc,sensor:gyr\nacc.csv,52,101,a,acc.csv,later.csv"
    data = read(tmp_path, index=IndexFile("takes.csv", rows.encode()))
    (take,) = data.recordings
    seconds = 0.13 + np.arange(416) / 104
    assert data.axes == AXES
    expected = move(seconds[(seconds > 0.99) & (seconds < 1.99)])
    np.testing.assert_allclose(take.readings, expected, atol=0.02)
    assert not any("later.csv" in note for note in data.notes)


def test_a_model_of_both_sensors_is_tested_with_the_pattern_that_its_refusal_offers(tmp_path):
    write_classes(tmp_path)
    window = TensorSpec(name="x", shape=(1, 104, 6), dtype=DType.FLOAT32)
    tensors = ModelTensors([window], known_headings=AXES, is_raw_window=True, trained_rate=104)

    def read_windows(pattern: str | None) -> np.ndarray:
        file = open_samples(tmp_path, "data", labelled=pattern is None, pattern=pattern)
        return load(ExcerptReader(file.whole()), file.name, tensors).inputs[0]

    with pytest.raises(UsageError, match=re.escape(f"--file-pattern '{PATTERN}'")):
        read_windows(None)
    # The headings decide the order of the inputs, and not the pattern.
    second_window = read_windows("*_{sensor:gyr,acc}").reshape(-1, 104, 6)[1]
    np.testing.assert_allclose(second_window, move(1.13 + np.arange(104) / 104), atol=0.02)


@pytest.mark.parametrize("pattern", ["*{sensor}", "*{sensor:acc}", "{sensor:a,A}", "{sensor:a,}"])
def test_a_pattern_must_name_different_sensors(pattern):
    with pytest.raises(ValueError, match="different sensors in one place"):
        parse_file_pattern(pattern)


def test_the_refusal_of_a_zip_file_names_only_paths_that_the_user_has(tmp_path):
    write_classes(tmp_path / "day")
    archive = shutil.make_archive(str(tmp_path / "day"), "zip", tmp_path, "day")
    with pytest.raises(UsageError, match=f"^{re.escape(archive)}: run/0_acc.csv and"):
        read(Path(archive))


def write_people(folder: Path, form: str) -> None:
    for person in ("anna", "ben", "cy"):
        for label in ("shake", "walk"):
            write_pair(folder, form.format(person=person, label=label))


def list_patterns(notes: tuple[str, ...]) -> list[str]:
    return re.findall("--file-pattern '(.*?)'", " ".join(notes))


@pytest.mark.parametrize(
    "form",
    [
        "{person}/{label}/{{}}.csv",
        "{person}/{label}_{{}}.csv",
        "{person}/{{}}-{label}.csv",
        "{person}/{label}_1_{{}}.csv",
        "{person}/{label}/1/{{}}.csv",
        "{person}/{label}/a_{{}}_1.csv",
        "{{}}/{person}/{label}.csv",
    ],
)
def test_patterns_that_notes_suggest_keep_the_sensors_and_work(form, tmp_path):
    write_people(tmp_path, form)
    notes = read(tmp_path, file_pattern=find_advised_pattern(tmp_path)).notes
    as_class, *as_group = (read(tmp_path, file_pattern=x) for x in list_patterns(notes))
    assert (as_class.classes, as_class.groups) == (("shake", "walk"), ("anna", "ben", "cy"))
    assert as_class.axes == AXES
    for data in as_group:
        assert (data.classes, data.groups, data.axes) == (as_class.groups, as_class.classes, AXES)
    assert all((tmp_path / x).is_file() for x in re.findall(r"\S+\.csv(?= )", " ".join(notes)))


def test_patterns_for_files_without_classes_keep_the_sensors(tmp_path):
    write_people(tmp_path, "{label}_{person}_{{}}.csv")
    notes = summarise_recordings(read(tmp_path, file_pattern=PATTERN)).notes
    data_sets = [read(tmp_path, file_pattern=pattern) for pattern in list_patterns(notes)]
    assert [(x.classes, x.axes) for x in data_sets] == [(("shake", "walk"), AXES)] * 2


def test_a_pattern_that_ends_at_the_sensors_folder_is_offered_with_them(tmp_path):
    write_people(tmp_path, "{person}/{label}/{{}}.csv")
    pattern = find_advised_pattern(tmp_path, "{group}/{label}")
    assert read(tmp_path, file_pattern=pattern).classes == ("shake", "walk")


@pytest.mark.parametrize("names", ["acc,gy", "ac,gy", "accel,gyro"])
def test_a_misspelt_sensor_is_refused_with_the_names_of_the_files(names, tmp_path):
    write_classes(tmp_path)
    assert find_advised_pattern(tmp_path, f"*_{{sensor:{names}}}.csv") == PATTERN


def test_an_unknown_sensor_is_refused_with_a_file_that_was_left_out(tmp_path):
    write_classes(tmp_path)
    with pytest.raises(UsageError, match=r"sensor spin, and leaves out files such as run/0_gyr"):
        read(tmp_path, file_pattern="*_{sensor:acc,spin}.csv")
