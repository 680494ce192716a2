"""Packets, merged names, several sensors and columns of marks are read rightly, or are said."""

from __future__ import annotations

import re

import numpy as np
import pytest

from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.file_labels import label_loose_files, match_pattern
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.folders.sample_folders import FolderChoice
from tinymlaas.data.samples.recordings import read_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.training_sets.file_listing import open_folder

TIMES = np.arange(100) * 10


def write_packets(path, size: int, apart_ms: float, period_ms: float, heading="time_ms,x,y,z"):
    rows = np.arange(20 * size)
    jitter = np.random.default_rng(0).normal(0, 2, 20)[rows // size]
    stamps = np.floor(5000 + period_ms * (rows // size) + jitter + apart_ms * (rows % size))
    return write(path, heading, *to_lines(stamps, noise(0, len(rows))))


@pytest.mark.parametrize("heading", ["time_ms,x,y,z", "timestamp,x,y,z", ""])
@pytest.mark.parametrize(("size", "apart_ms"), [(12, 1), (20, 0.3), (20, 2), (100, 0.5)])
def test_the_rate_of_packets_is_that_of_their_count(size, apart_ms, heading, tmp_path):
    data = read(write_packets(tmp_path / "log.csv", size, apart_ms, 10 * size, heading))
    assert data.rate == pytest.approx(100, rel=0.02)
    np.testing.assert_array_equal(data.recordings[0].readings, noise(0, 20 * size))
    assert any(f"packets of {size} readings" in note for note in data.notes)


def test_packets_may_come_unevenly(tmp_path):
    sizes = np.random.default_rng(0).integers(8, 40, 60)
    places = np.concatenate([np.arange(size) for size in sizes])
    stamps = 10 * sizes.cumsum().repeat(sizes) + 0.25 * places
    data = read(
        write(tmp_path / "log.csv", "time_ms,x,y,z", *to_lines(stamps, noise(0, len(stamps))))
    )
    assert data.rate == pytest.approx(100, rel=0.02)
    assert list_lengths(data) == [sizes.sum()]


def test_a_rate_that_disagrees_with_the_count_is_said(tmp_path):
    log = write_packets(tmp_path / "log.csv", 20, 4, 200)
    assert any("a higher rate than the count of readings" in note for note in read(log).notes)
    np.testing.assert_array_equal(read(log, rate=100).recordings[0].readings, noise(0, 400))


def test_a_logger_that_stalls_has_no_packets(tmp_path):
    data = read(write_packets(tmp_path / "log.csv", 50, 10, 600))
    assert (data.rate, list_lengths(data)) == (100, [1000])


def test_bursts_stay_takes_if_they_are_long_or_their_rate_is_given(tmp_path):
    data = read(write_packets(tmp_path / "long.csv", 256, 1, 3000))
    assert (data.rate, list_lengths(data)) == (1000, [256] * 20)
    data = read(write_packets(tmp_path / "short.csv", 64, 1, 1000), rate=1000)
    assert list_lengths(data) == [64] * 20


def write_named(folder, *stems: str) -> None:
    for seed, name in enumerate(f"{stem}{take:02}" for stem in stems for take in (1, 2, 3)):
        write(folder / f"{name}.csv", "x,y,z", *to_lines(noise(seed, 20)))


@pytest.mark.parametrize(
    ("classes", "pattern"),
    [
        (("run", "walk_fast", "walk_slow"), "{label}_*"),
        (("gesture1", "gesture2", "idle"), None),
        (("fan_100", "fan_50", "off"), None),
    ],
)
def test_names_are_kept_apart_if_other_classes_have_only_a_counter(classes, pattern, tmp_path):
    write_named(tmp_path, *(f"{name}_" for name in classes))
    data = read(tmp_path, file_pattern=pattern)
    assert data.classes == classes
    assert any("were kept apart" in note for note in data.notes)
    for_model = open_folder(tmp_path, "data", FolderChoice(classes=classes, pattern=pattern))
    assert set(for_model.labels) == set(classes)


@pytest.mark.parametrize(
    ("stems", "pattern", "said"),
    [
        (("walk_ann_", "walk_bo_", "run_ann_", "run_bo_"), "{label}_*", "run_ann and run_bo"),
        (("walk_1_", "walk_2_", "run_1_", "run_2_"), None, "run_1 and run_2"),
        (("walk_ann_", "walk_bo_", "run_ann_", "run_bo_"), "{label}_{group}_*", ""),
        (("walk_20260301_", "walk_20260302_", "run_"), None, ""),
        (("walk_S01_", "walk_S02_", "run_"), "{label}_*", ""),
    ],
)
def test_people_and_dates_make_no_classes(stems, pattern, said, tmp_path):
    write_named(tmp_path, *stems)
    data = read(tmp_path, file_pattern=pattern)
    assert data.classes == ("run", "walk")
    mergers = [note.partition(" were merged")[0] for note in data.notes if "merged" in note]
    assert mergers == [said] * bool(said)


def test_round_numbers_before_the_counter_are_classes(tmp_path):
    write_named(tmp_path, "fan_50_", "fan_100_", "pump_50_")
    assert read(tmp_path).classes == ("fan_100", "fan_50", "pump")


def test_round_numbers_that_are_merged_are_said(tmp_path):
    for seed, name in enumerate(("fan_50", "fan_100", "off")):
        write(tmp_path / f"{name}.csv", "x,y,z", *to_lines(noise(seed)))
    assert any("fan_100 and fan_50 were merged" in note for note in read(tmp_path).notes)


def interleave(form: str, names=("accel", "gyro")) -> list[str]:
    sensors = [to_lines(noise(seed)) for seed in range(2)]
    return [
        form.format(time=time + 3 * number, name=name, values=sensors[number][row])
        for row, time in enumerate(TIMES)
        for number, name in enumerate(names)
    ]


@pytest.mark.parametrize(
    ("headings", "form", "names"),
    [
        (["time_ms,sensor,x,y,z"], "{time},{name},{values}", ("accel", "gyro")),
        (["time_ms,sensor_id,x,y,z"], "{time},{name},{values}", ("1", "4")),
        (["time_ms,x,y,z,type"], "{time},{values},{name}", ("A", "G")),
        ([], "{name},{time},{values}", ("A", "G")),
    ],
)
def test_sensors_that_take_turns_are_joined(headings, form, names, tmp_path):
    log = write(tmp_path / "walk/1.csv", *headings, *interleave(form, names))
    data = read(tmp_path)
    both = np.hstack([noise(0), noise(1)])
    np.testing.assert_array_equal(data.recordings[0].readings, both)
    assert (data.rate, data.classes) == (100, ("walk",))
    if headings:
        selection = ColumnSelection(6, known_headings=data.axes)
        np.testing.assert_array_equal(read_log(log.read_bytes(), "1.csv", selection)[0], both)


@pytest.mark.parametrize(
    ("headings", "levels"),
    [
        (("sensor",), np.arange(100) % 2),
        (("sensor",), np.random.default_rng(0).integers(511, 514, 100)),
        (("Sensor", "output"), np.random.default_rng(0).integers(511, 514, 100)),
    ],
    ids=["toggles", "rests", "rests beside another"],
)
def test_few_levels_in_a_column_called_sensor_are_readings(headings, levels, tmp_path):
    readings = np.column_stack([levels, noise(0)[:, 0]])[:, : len(headings)]
    lines = to_lines(np.arange(100) * 10, readings)
    data = read(write(tmp_path / "log.csv", ",".join(("time_ms", *headings)), *lines))
    assert data.axes == headings
    np.testing.assert_array_equal(data.recordings[0].readings[:, 0], levels)


def test_a_slower_sensor_repeats_its_readings(tmp_path):
    lines = interleave("{time},{name},{values}")
    del lines[1::4]
    data = read(write(tmp_path / "log.csv", "time_ms,sensor,x,y,z", *lines))
    expected = np.hstack([noise(0), noise(1)[1::2].repeat(2, axis=0)])
    np.testing.assert_array_equal(data.recordings[0].readings, expected)


def test_sensors_that_cannot_be_paired_are_refused(tmp_path):
    lines = interleave("{time},{name},{values}")
    log = write(tmp_path / "log.csv", "time_ms,sensor,x,y,z", *lines[::2], *lines[1::4])
    with pytest.raises(UsageError, match="sensors accel, gyro, which cannot be paired"):
        read(log)


@pytest.mark.parametrize(
    ("form", "pattern"), [("{}/{}_{}.csv", "{label}/{group}_*"), ("{0}/{2}/{1}.csv", None)]
)
def test_a_file_for_each_sensor_stops_until_the_index_chooses(form, pattern, tmp_path):
    names = [form.format(x, y, z) for x in ("run", "walk") for y in "12" for z in ("acc", "gyro")]
    for seed, name in enumerate(names):
        write(tmp_path / name, "x,y,z", *to_lines(noise(seed)))
    with pytest.raises(UsageError, match=r"different sensors.*no time stamps"):
        read(tmp_path, file_pattern=pattern)
    assert len(read(tmp_path, file_pattern=pattern, drafts_index=True).index) == 8
    index = IndexFile("index.csv", "\n".join(["file", *names]).encode())
    assert any("different sensors" in note for note in read(tmp_path, index=index).notes)
    index = IndexFile("index.csv", "\n".join(["file", *names[::2]]).encode())
    assert len(read(tmp_path, file_pattern=pattern, index=index).recordings) == 4


@pytest.mark.parametrize(
    ("headings", "yes", "no"),
    [
        ("label_move_sit,label_move_walk", "x", ""),
        ("sit,walk", "X", ""),
        ("class_sit,class_walk", 1, 0),
    ],
)
def test_a_column_of_marks_for_each_class_gives_the_labels(headings, yes, no, tmp_path):
    marks = [(yes, no)] * 70 + [(no, no)] * 10 + [(no, yes)] * 20
    data = read(write(tmp_path / "log.csv", f"x,y,z,{headings}", *to_lines(noise(0), marks)))
    assert (data.classes, data.axes) == (("sit", "walk"), ("x", "y", "z"))
    assert data.recordings[0].labels.tolist() == [0] * 70 + [-1] * 10 + [1] * 20


def test_folders_of_classes_win_over_columns_of_occasional_marks(tmp_path):
    marks = [("", "")] * 50 + [("x", ""), ("", "x")] + [("", "")] * 48
    for seed, label in enumerate(("idle", "wave")):
        write(tmp_path / label / "1.csv", "x,y,z,button,led", *to_lines(noise(seed), marks))
    data = read(tmp_path)
    assert (data.classes, data.axes) == (("idle", "wave"), ("x", "y", "z"))


def vibrate(seconds: np.ndarray) -> np.ndarray:
    return np.round(np.sin(2 * np.pi * seconds[:, None] * [1.13, 0.71, 1.57]), 4)


@pytest.mark.parametrize("burst_rate", [1000, 2000])
def test_bursts_are_told_from_packets_by_the_jumps_of_their_signal(burst_rate, tmp_path):
    rows = np.arange(2000)
    seconds = rows // 100 * 2 + rows % 100 / burst_rate
    stamps = np.floor(seconds * 1000 + 1e-6)
    lines = to_lines(stamps, vibrate(seconds * 13))
    bursts = read(write(tmp_path / "bursts.csv", "time_ms,x,y,z", *lines))
    assert (bursts.rate, list_lengths(bursts)) == (burst_rate, [100] * 20)
    assert any("give --rate 50" in note for note in bursts.notes)
    assert list_lengths(read(tmp_path / "bursts.csv", rate=50)) == [2000]
    lines = to_lines(stamps, vibrate(rows / 50))
    packets = read(write(tmp_path / "packets.csv", "time_ms,x,y,z", *lines))
    assert (packets.rate, list_lengths(packets)) == (50, [2000])


def test_evenly_stamped_noise_with_long_pauses_is_read_as_bursts(tmp_path):
    data = read(write_packets(tmp_path / "log.csv", 100, 1, 2000))
    assert (data.rate, list_lengths(data)) == (1000, [100] * 20)


def gesture(seed: int, length: int = 119) -> np.ndarray:
    return vibrate(np.arange(length) / 100 + 100 * seed**0.5) + noise(seed, length) / 10_000


def write_joined(folder, lengths: list[int]) -> None:
    for number, name in enumerate(("flex", "punch")):
        takes = [gesture(100 * number + take, length) for take, length in enumerate(lengths)]
        write(folder / f"{name}.csv", "x,y,z", *to_lines(np.concatenate(takes)))


@pytest.mark.parametrize("lengths", [[119] * 10, [32] * 30, [100] * 8 + [41]])
def test_takes_without_a_separator_are_found_by_their_jumps(lengths, tmp_path):
    write_joined(tmp_path, lengths)
    data = read(tmp_path)
    assert list_lengths(data) == lengths * 2
    assert any(f"jumps after each {lengths[0]} readings" in note for note in data.notes)
    index = IndexFile("index.csv", b"file,first_row\nflex.csv,2\npunch.csv,2\n")
    assert list_lengths(read(tmp_path, index=index)) == [sum(lengths)] * 2


def test_takes_that_cannot_be_found_are_said(tmp_path):
    write_joined(tmp_path, [97, 120, 83, 141, 106])
    data = read(tmp_path)
    assert list_lengths(data) == [547, 547]
    assert any("unbroken recording" in note and "--index" in note for note in data.notes)


@pytest.mark.parametrize("kind", ["noise", "sawtooth", "square", "spikes", "slow sensor", "timed"])
def test_an_unbroken_signal_is_not_divided(kind, tmp_path):
    rows = np.arange(1000)
    quiet = noise(0, 1000) / 10_000
    columns = {
        "noise": [noise(0, 1000)],
        "sawtooth": [quiet + rows[:, None] % 50 / 10],
        "square": [quiet + rows[:, None] // 20 % 2 * 5],
        "spikes": [quiet + noise(1, 1000) * (rows[:, None] % 50 == 0)],
        "slow sensor": [quiet, noise(1, 20).repeat(50, axis=0)],
        "timed": [rows * 10, np.concatenate([gesture(take, 100) for take in range(10)])],
    }[kind]
    headings = {"slow sensor": "x,y,z,magx,magy,magz", "timed": "time_ms,x,y,z"}.get(kind, "x,y,z")
    assert list_lengths(read(write(tmp_path / "log.csv", headings, *to_lines(*columns)))) == [1000]


@pytest.mark.parametrize(
    ("stems", "labels"),
    [
        ("0_001 0_002 1_001 1_002", ["0", "0", "1", "1"]),
        ("1_digit6 1_digit7 2-a 2-b NaN_a NaN_b", ["1", "1", "2", "2", "NaN", "NaN"]),
        ("0_a 0_b 1_a 1_b 12_a", ["0", "0", "1", "1", "12"]),
        ("0 1 2", None),
        ("1_a 1_b 2_a 2_b 3_a 3_b 4_a 4_b 5_a 5_b", None),
    ],
)
def test_numbers_in_names_are_classes_if_the_model_has_them_and_they_recur(stems, labels, tmp_path):
    files = [tmp_path / f"{stem}.png" for stem in stems.split()]
    classes = label_loose_files(tmp_path, files, ("0", "1", "2", "NaN"), [])
    assert ([*classes.values()] or None) == labels


@pytest.mark.parametrize("form", ["{}_{}_{}", "{}-{}-{}", "{} {}{}"])
def test_the_pattern_for_names_with_two_fields_matches_them(form, tmp_path):
    stems = [form.format(x, y, z) for x in ("run", "walk") for y in ("al", "bo") for z in "12"]
    files = [tmp_path / f"{stem}.wav" for stem in stems]
    notes = list[str]()
    label_loose_files(tmp_path, files, None, notes)
    matches = match_pattern(tmp_path, files, re.search("'(.*)'", notes[0])[1])
    assert [parts["label"] for parts in matches.values()] == ["run"] * 4 + ["walk"] * 4
