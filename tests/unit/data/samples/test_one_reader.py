"""What a list of labels or an index says is done, by `train`, `run`, `detect` and `features`."""

from __future__ import annotations

import unicodedata
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.data_sets.layouts import encode_wav
from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.client.inference.features.training_files import write_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Detector
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.evaluate.event_classes import DetectorClasses
from tinymlaas.data.samples import LoadResult, ModelTensors, load
from tinymlaas.data.samples.events.log_takes import LogTake, read_takes
from tinymlaas.data.samples.events.sources import RecordingSource, find_recordings
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.folders.index_files import IndexFile, IndexRow
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.training_sets.given_recordings import name_classes
from tinymlaas.data.samples.training_sets.list_clocks import LogSpan, choose_clocks
from tinymlaas.data.user_files.excerpts import ExcerptReader

CLASSES = ("run", "walk")


def write_log(path: Path, seed: int, first_stamp: float = 0, heading: str = "x,y,z") -> None:
    """Write 20 seconds at 10 Hz."""
    stamps = np.round(first_stamp + np.arange(200) / 10, 1)
    write(path, f"time_s,{heading}", *to_lines(stamps, noise(seed, 200)))


def to_index(*lines: str) -> IndexFile:
    return IndexFile("takes.csv", "\n".join(lines).encode())


def read_for_model(path: Path, index: IndexFile | None = None, classes=CLASSES) -> LoadResult:
    """Return the windows of 10 readings that `run` and `compile --data` get."""
    window, scores = (
        TensorSpec(name="x", shape=shape, dtype=DType.FLOAT32) for shape in ((1, 10, 3), (1, 2))
    )
    tensors = ModelTensors([window], scores, classes=classes, is_raw_window=True)
    file = open_samples(path, "data", classes=classes, index=index)
    return load(ExcerptReader(file.whole()), file.name, tensors)


def read_for_detector(sources: Sequence[RecordingSource]) -> list[LogTake]:
    """Return what `detect` plays to a stream that takes one reading in each call."""
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 3), dtype=DType.FLOAT32)])
    return read_takes(sources, CutSettings(stream=True), tensors)[0]


def write_listed_logs(folder: Path, first_stamp: float, heading: str, *times: str) -> Path:
    for seed, name in enumerate("ab"):
        write_log(folder / f"{name}.csv", seed, first_stamp)
    rows = [f"{name}.csv,{x},{y}" for name, x, y in zip("ab", times, CLASSES, strict=True)]
    return write(folder / "labels.csv", f"file,{heading},label", *rows)


@pytest.mark.parametrize(
    ("first_stamp", "heading", "times", "first_readings", "clock"),
    [
        (3, "start,end", ("1,3", "8,10"), (10, 80), "first reading"),
        (3, "start,end", ("5,7", "21,23"), (20, 180), "own time stamps"),
        (3, "start,end", ("5,7", "19,23"), (20, 160), "own time stamps"),
        (0.1, "start,end", ("5,7", "8,10"), (50, 80), "first reading"),
        (3, "start,end", ("1,3", "17,20.4"), (10, 170), "first reading"),
        (3, "start_elapsed,end", ("5,7", "8,10"), (50, 80), "first reading"),
        (3, "Start stamp,End stamp", ("5,7", "8,10"), (20, 50), "own time stamps"),
        (3, "start_stamp_ms,end_ms", ("5000,7000", "8000,10000"), (20, 50), "own time stamps"),
        (20_000 * 86_400 + 60, "start,end", ("0:01:05,0:01:07", "68,70"), (50, 80), "times of day"),
    ],
)
def test_a_list_has_one_clock(tmp_path, first_stamp, heading, times, first_readings, clock):
    write_listed_logs(tmp_path, first_stamp, heading, *times)
    data = read(tmp_path)
    tested = read_for_model(tmp_path)
    for seed, first in enumerate(first_readings):
        expected = noise(seed, 200)[first : first + 10]
        np.testing.assert_array_equal(data.recordings[seed].readings[:10], expected)
        np.testing.assert_array_equal(tested.inputs[0][tested.labels == seed][0, 0], expected)
    for notes in (data.notes, tested.remarks):
        assert sum("the times in labels.csv" in note and clock in note for note in notes) == 1


@pytest.mark.parametrize("reader", [read, read_for_model])
@pytest.mark.parametrize(
    ("times", "reason"),
    [
        (("5,7", "8,10"), "fit two clocks, which differ by 3 seconds.*start_elapsed.*start_stamp"),
        (("5,7", "17,20.4"), "fit two clocks, which differ by 3 seconds"),
        (
            ("1,3", "21,23"),
            "line 3: fits its log only if .* own time stamps, and labels.csv, line 2",
        ),
    ],
)
def test_a_list_whose_clock_is_unclear_is_refused(tmp_path, reader, times, reason):
    write_listed_logs(tmp_path, 3, "start,end", *times)
    with pytest.raises(UsageError, match=reason):
        reader(tmp_path)


def test_points_in_time_need_no_heading_if_the_clocks_differ_by_one_reading():
    point = IndexRow("a.csv", start=5, end=5, location="a.txt, line 1")
    assert choose_clocks([(point, LogSpan(0.1, 20, 0.1))], []) == {"a.txt": "elapsed"}
    with pytest.raises(UsageError, match="fit two clocks"):
        choose_clocks([(point, LogSpan(3, 20, 0.1))], [])


def test_label_tracks_have_one_clock_together(tmp_path):
    for seed, (name, start) in enumerate((("a", 5), ("b", 21))):
        write_log(tmp_path / f"{name}.csv", seed, 3)
        write(tmp_path / f"{name}.txt", f"{start}\t{start + 1}\t{CLASSES[seed]}")
    np.testing.assert_array_equal(read(tmp_path).recordings[0].readings, noise(0, 200)[20:30])


@pytest.mark.parametrize("whole", ["2,201", ","])
def test_an_unused_row_is_left_out_of_a_used_one(tmp_path, whole):
    write_log(tmp_path / "a.csv", 0)
    index = to_index(
        "file,first_row,last_row,class,used", f"a,{whole},walk,yes", "a,27,101,walk,no"
    )
    data = read(tmp_path, index=index)
    assert list_lengths(data) == [25, 100]
    assert any("has unused rows inside used ones" in note for note in data.notes)
    for path in (tmp_path, tmp_path / "a.csv"):
        windows = read_for_model(path, index).inputs[0].reshape(-1, 3)
        np.testing.assert_array_equal(windows, noise(0, 200)[np.r_[:20, 100:200]])


@pytest.mark.parametrize("reader", [read, read_for_model])
@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ("a,,,walk,no", "line 3: marks all of .*a.csv as unused, but line 2 uses it"),
        ("a,300,400,walk,no", "line 3: .*a.csv ends with row 201"),
        (
            "b,,,run,yes",
            "line 3: .*b.csv: has (2 columns|no column of numbers 'y')",
        ),
        ("c,,,run,yes", "line 3: .*c.csv: has no readings"),
    ],
)
def test_a_row_that_cannot_be_followed_is_refused_with_its_line(tmp_path, reader, row, reason):
    write_log(tmp_path / "a.csv", 0)
    write(tmp_path / "b.csv", "x,z", *to_lines(noise(1, 50, 2)))
    write(tmp_path / "c.csv", "x,y,z")
    index = to_index("file,first_row,last_row,class,used", "a,2,101,walk,yes", row)
    with pytest.raises(UsageError, match=reason):
        reader(tmp_path, index=index)


def test_columns_by_number_read_a_used_log_with_other_headings(tmp_path):
    for seed, heading in enumerate(("x,y,z", "x,y,z", "z,y,x", "aX,aY,aZ")):
        write_log(tmp_path / CLASSES[seed % 2] / f"{seed}.csv", seed, heading=heading)
    (note,) = (x for x in read(tmp_path).notes if "3.csv: has no column of numbers 'x'" in x)
    assert "numbers from 1, and mark the file as used in an index; it was left out" in note
    index = to_index("file", *"0123")
    takes = read(tmp_path, index=index, columns=("2", "3", "4")).recordings
    by_file = {Path(take.file).stem: take.readings for take in takes}
    np.testing.assert_array_equal(by_file["2"], noise(2, 200)[:, ::-1])
    np.testing.assert_array_equal(by_file["3"], noise(3, 200))


def test_a_capture_may_begin_with_the_second_sensors_line(tmp_path):
    for seed in range(3):
        lines = [
            f"I ({900 + 20 * step + delay}) {sensor}: x={x:.3f}, y={y:.3f}, z={z:.3f}"
            for step, row in enumerate(noise(seed, 60, 6))
            for delay, sensor, (x, y, z) in ((0, "accel", row[:3]), (3, "gyro", row[3:]))
        ]
        write(tmp_path / "walk" / f"{seed}.txt", *lines[seed == 2 :])
    (odd_take,) = (take for take in read(tmp_path).recordings if take.file == "walk/2.txt")
    np.testing.assert_array_equal(odd_take.readings, noise(2, 60, 6)[1:])


def test_no_note_tells_of_takes_that_the_index_has_joined(tmp_path):
    stamps = np.arange(100) / 10 + np.repeat([0, 5], 50)
    write(tmp_path / "a.csv", "time_s,x,y,z", *to_lines(stamps, noise(0)))
    assert any("divided into takes" in note for note in read(tmp_path).notes)
    joined = read(tmp_path, index=to_index("file,first_row,last_row", "a,2,101"))
    assert list_lengths(joined) == [100]
    assert not any("divided into takes" in note for note in joined.notes)


@pytest.mark.parametrize("size", [3, 4, 5, 6, 20])
@pytest.mark.parametrize("late_share", [0.04, 0.5])
def test_packets_with_late_readings_are_divided_only_at_a_real_pause(tmp_path, size, late_share):
    random = np.random.default_rng(size)
    count = 600 // size
    offsets = random.integers(1, 4, (count, size)).cumsum(axis=1)
    offsets[:, -1] += (random.random(count) < late_share) * 6 * size
    stamps = (20 * size * np.arange(count)[:, None] + offsets).ravel() + np.repeat([0, 1500], 300)
    data = read(write(tmp_path / "a.csv", "time,x,y,z", *to_lines(stamps / 1000, noise(0, 600))))
    assert list_lengths(data) == [300, 300]
    assert data.rate == pytest.approx(50, rel=0.02)


@pytest.mark.parametrize(("catches_up", "lengths"), [(True, [900]), (False, [300, 600])])
def test_a_link_that_stalls_and_catches_up_has_not_paused(tmp_path, catches_up, lengths):
    steps = np.arange(900)
    stamps = 10.0 * steps + 2000 * (steps >= 300)
    if catches_up:  # the readings of the stall arrive twenty times as fast
        stamps = np.where(steps < 300, stamps, np.maximum(5000 + (steps - 300) / 2, 10 * steps))
    data = read(write(tmp_path / "a.csv", "time_ms,x,y,z", *to_lines(stamps, noise(0, 900))))
    assert (list_lengths(data), data.rate) == (lengths, 100)


def test_a_single_log_without_headings_may_number_its_takes(tmp_path):
    rows = to_lines(noise(0, 120), np.repeat(CLASSES, 60), np.arange(120) // 20)
    tested = read_for_model(write(tmp_path / "a.csv", *rows))
    np.testing.assert_array_equal(tested.inputs[0].reshape(-1, 3), noise(0, 120))
    assert tested.labels.tolist() == [0] * 6 + [1] * 6


def test_each_command_reads_its_split_of_the_index(tmp_path):
    write_log(tmp_path / "logs" / "a.csv", 0)
    rows = ("a,0,8,run,train", "a,8,16,walk,train", "a,16,18,walk,test", "a,18,20,run,test")
    path = write(tmp_path / "takes.csv", "file,start,end,class,split", *rows)
    tested = read_for_model(tmp_path / "logs", IndexFile(path.name, path.read_bytes()))
    np.testing.assert_array_equal(tested.inputs[0].reshape(-1, 3), noise(0, 200)[160:])
    assert tested.labels.tolist() == [1, 1, 0, 0]
    motion = {
        "kind": "motion",
        "sample_rate": 10,
        "axes": 3,
        "resolution": 0.125,
        "window": 16,
        "hop": 16,
    }
    write_features(motion, tmp_path / "logs", tmp_path / "x.npz", index=path)
    assert np.load(tmp_path / "x.npz")["labels"].tolist() == [0] * 5 + [1] * 5


@pytest.mark.parametrize(
    ("cells", "classes"),
    [(("1", "0"), ()), (("02", "01"), ("01", "02")), (("20", "5"), ("5", "20"))],
)
def test_an_index_may_number_its_classes(tmp_path, cells, classes):
    write_log(tmp_path / "a.csv", 0)
    index = to_index("file,start,end,class", f"a,0,1,{cells[0]}", f"a,1,3,{cells[1]}")
    assert read_for_model(tmp_path, index, classes).labels.tolist() == [1, 0, 0]


def test_a_pattern_chooses_one_sensor_for_a_detector(tmp_path):
    for seed, name in enumerate(("run/1_acc", "run/1_gyro", "walk/1_acc", "walk/1_gyro")):
        write_log(tmp_path / f"{name}.csv", seed)
    sources = find_recordings([tmp_path], None, [], CLASSES, pattern="*_acc")
    assert [(x.folder, x.path.stem) for x in sources] == [("run", "1_acc"), ("walk", "1_acc")]


@pytest.mark.parametrize(
    ("endings", "doubt"),
    [(("acc", "gyro"), "from different sensors"), (("ch1", "ch2"), "channels of one recording")],
)
def test_twin_files_stop_a_training_but_not_the_test_of_a_model(tmp_path, endings, doubt):
    for seed, (label, ending) in enumerate(product(CLASSES, endings)):
        write_log(tmp_path / label / f"1_{ending}.csv", seed)
    with pytest.raises(UsageError, match=doubt):
        read(tmp_path)
    tested = read_for_model(tmp_path)
    assert sorted(tested.labels) == [0] * 40 + [1] * 40
    remarks = list[str]()
    assert len(find_recordings([tmp_path], None, remarks, CLASSES)) == 4
    for notes in (tested.remarks, remarks):
        (note,) = (x for x in notes if doubt in x)
        assert str(tmp_path) not in note


def test_a_log_without_marks_beside_marked_ones_has_no_event(tmp_path):
    for seed, name in enumerate("ab"):
        write_log(tmp_path / "walk" / f"{name}.csv", seed)
    write(tmp_path / "walk" / "a.txt", "5\t7\twalk")
    marked, unmarked = find_recordings([tmp_path], None, [], CLASSES)
    assert len(marked.marks) == 1
    (take,) = read_for_detector([unmarked])
    assert (take.folder, take.periods) == (None, ())


def test_a_detector_plays_arrays_among_tables_and_names_what_it_lacks(tmp_path):
    for seed, name in enumerate(("run/1", "walk/1")):
        write_log(tmp_path / f"{name}.csv", seed)
    (tmp_path / "noise").mkdir()
    np.save(tmp_path / "noise" / "room", noise(2, 50))
    np.savez(tmp_path / "cache", np.ones(5))
    remarks = list[str]()
    takes = read_for_detector(find_recordings([tmp_path], None, remarks, CLASSES))
    assert [(x.folder, len(x.hops)) for x in takes] == [("noise", 50), ("run", 200), ("walk", 200)]
    assert any(note.startswith("left out cache.npz") for note in remarks)
    write(tmp_path / "labels.csv", "file,start,end,label", "run/1,1,2,run", "gone.csv,1,2,run")
    find_recordings([tmp_path], None, remarks, CLASSES)
    assert any("there is no file 'gone.csv'" in note for note in remarks)


@pytest.mark.parametrize("shape", [(4, 10, 3), (4, 30)])
def test_arrays_of_a_few_windows_are_read_for_a_model(tmp_path, shape):
    for seed, label in enumerate(CLASSES):
        np.save(tmp_path / label, noise(seed, 40).reshape(shape))
    expected = np.r_[noise(0, 40), noise(1, 40)]
    np.testing.assert_array_equal(read_for_model(tmp_path).inputs[0].reshape(-1, 3), expected)
    takes = read_for_detector(find_recordings([tmp_path], None, [], CLASSES))
    assert [take.folder for take in takes] == ["run"] * 4 + ["walk"] * 4
    hops = np.array([take.hops for take in takes])
    np.testing.assert_array_equal(hops.reshape(-1, 3), expected)


def test_a_detector_says_that_it_reads_rows_as_windows(tmp_path):
    for seed, label in enumerate(CLASSES):
        np.save(tmp_path / label, noise(seed, 300, 6).T)
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 3), dtype=DType.FLOAT32)])
    sources = find_recordings([tmp_path], None, [], CLASSES)
    notes = read_takes(sources, CutSettings(stream=True), tensors)[1]
    assert any("each row as a window of 100 readings" in note for note in notes)


def test_a_few_npz_files_beside_other_samples_are_not_read(tmp_path):
    for seed, label in enumerate(CLASSES):
        write_log(tmp_path / "logs" / f"{label}.csv", seed)
    for seed, name in enumerate("abc", 2):
        np.savez(tmp_path / "logs" / f"cache_{name}", noise(seed, 20, 9))
    tested = read_for_model(tmp_path / "logs")
    assert tested.labels.tolist() == [0] * 20 + [1] * 20
    assert any("--file-pattern '*.npz' reads these" in note for note in tested.remarks)
    assert len(read(tmp_path / "logs", file_pattern="*.npz").recordings) == 3
    (tmp_path / "arrays").mkdir()
    np.save(tmp_path / "arrays" / "x_test", noise(0, 40).reshape(4, 10, 3))
    np.save(tmp_path / "arrays" / "y_test", [0, 1, 1, 0])
    np.savez(tmp_path / "arrays" / "scaler", np.ones(3))
    packed = open_samples(tmp_path / "arrays", "data")
    assert np.load(ExcerptReader(packed.whole())).files == ["x_test", "y_test"]


def test_a_list_cuts_sound_for_a_model_and_marks_it_for_a_detector(tmp_path):
    samples = np.arange(16_000, dtype="<i2")
    (tmp_path / "a.wav").write_bytes(encode_wav(samples.tobytes()))
    write(tmp_path / "labels.csv", "file,start,end,label", "a,0.25,0.5,walk", "a,1,1.25,run")
    clips = np.load(ExcerptReader(open_samples(tmp_path, "data").whole()))
    np.testing.assert_array_equal(clips["x"], [samples[2000:4000], samples[8000:10_000]])
    assert clips["labels"].tolist() == ["walk", "run"]
    (source,) = find_recordings([tmp_path], None, [])
    assert [mark[:3] for mark in source.marks] == [(2000, 4000, "walk"), (8000, 10_000, "run")]
    index = to_index("file,start,end,class,used", "a,,,walk,yes", "a,0.5,1,,no")
    parts = find_recordings([tmp_path], None, [], index=index)
    assert [(x.part.first, x.part.frames, x.folder) for x in parts] == [
        (0, 4000, "walk"),
        (8000, 8000, "walk"),
    ]


@pytest.mark.parametrize("name", ["geräusch", "café", "gesture_É", "ガ"])
def test_two_unicode_forms_are_one_name(tmp_path, name):
    composed, decomposed = (unicodedata.normalize(form, name) for form in ("NFC", "NFD"))
    for seed, label in enumerate((composed, decomposed, "rest", "rest")):
        write_log(tmp_path / f"{label}_{seed}.csv", seed)
    data = read(tmp_path)
    assert len(data.classes) == 2
    for known in (composed, decomposed):
        assert set(name_classes(data, ("rest", known)).classes) == {"rest", known}
        assert read_for_model(tmp_path, classes=("rest", known)).labels.sum() == 40
    detector = DetectorClasses(2, ("rest", composed), ())
    assert detector.map_labels_to_classes({decomposed}, (), ())[0] == {decomposed: 1}
    assert Detector(threshold=0.5, ignore=(decomposed,)).ignored(2, ("rest", composed)) == [1]
    rows = [f"{x}_{seed}.csv,rest,{x}" for seed, x in enumerate((composed, decomposed))]
    index = to_index("file,class,group", *rows, "rest_2.csv,rest,ann")
    assert len(read(tmp_path, index=index).groups) == 2
    assert len(read_for_model(tmp_path, index, ("rest", composed)).group_names) == 2


@pytest.mark.parametrize(
    "to_arrays",
    [
        lambda x, label: {"arr_0": x},
        lambda x, label: {"signal": x.T, "fs": 10},
        lambda x, label: {"time_s": np.arange(50) / 10, "x": x[:, 0], "y": x[:, 1], "z": x[:, 2]},
        lambda x, label: {"acc": x[:, :2], "pressure": x[:, 2], "gain": np.ones(7)},
        lambda x, label: {"x": x, "y": label, "subject": "ann"},
    ],
    ids=["bare", "time last", "an array for each axis", "two sensors", "label inside"],
)
def test_a_folder_of_npz_files_has_a_take_in_each(tmp_path, to_arrays):
    for seed in range(4):
        arrays = to_arrays(noise(seed, 50), CLASSES[seed % 2])
        np.savez(
            tmp_path / f"{'take' if 'subject' in arrays else CLASSES[seed % 2]}{seed}", **arrays
        )
    data = read(tmp_path)
    assert data.classes == CLASSES
    assert data.rate == (10 if {"fs", "time_s"} & {*arrays} else None)
    for take in data.recordings:
        seed = int(take.file[-5])
        np.testing.assert_array_equal(take.readings, noise(seed, 50))
        assert take.labels.tolist() == [seed % 2] * 50
    assert sorted(read_for_model(tmp_path).labels) == [0] * 10 + [1] * 10
    assert any("left out the arrays gain" in note for note in data.notes) == ("gain" in arrays)


def test_a_packed_folder_may_have_more_npz_files_than_a_zip_file_has_members(tmp_path):
    for seed in range(300):
        np.savez(tmp_path / f"{CLASSES[seed % 2]}_{seed}", noise(seed, 10))
    assert read_for_model(tmp_path).labels.sum() == 150


def test_an_npz_file_of_many_takes_is_refused_in_a_folder(tmp_path):
    for name in ("monday", "friday"):
        np.savez(tmp_path / name, x=np.zeros((8, 30, 3)), y=np.arange(8) % 2)
    with pytest.raises(UsageError, match=r"shape \(8, 30, 3\), but a file in a folder holds one"):
        read(tmp_path)
