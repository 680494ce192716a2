"""Data sets in the layouts that people use, read without a model and for one, by one reader."""

from __future__ import annotations

import json
from itertools import product
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from scipy.io import wavfile

from tests.support.samples.data_set_layouts import (
    CLASSES,
    PEOPLE,
    STEPS,
    by_path,
    by_person,
    rows_of,
    take,
    text,
    write,
)
from tests.support.samples.files import read, spec, values
from tinymlaas import inspect_data, write_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Window
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.folders.annotations import find_annotations
from tinymlaas.data.samples.folders.sample_folders import FolderChoice
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.formats.python_objects import add_groups, pack_samples
from tinymlaas.data.samples.recordings import load_recording_part, split_into_calls
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import read_data_set

MOTION = {"kind": "motion", "sample_rate": 50, "axes": 3, "resolution": 0.01, "window": STEPS}


def one_table(heading: str) -> dict[str, str]:
    # Each person has a few readings too many, so that windows must begin anew.
    rows = [[PEOPLE[p], *row] for p in range(2) for row in (*rows_of(p), [3840, 2, p, 9, "wave"])]
    return {"all.csv": text(rows, heading)}


def row_windows(heading: str, order: str = "C") -> dict[str, str]:
    rows = [
        [*window.ravel(order), CLASSES[c], PEOPLE[p]]
        for c, p in product(range(3), range(2))
        for window in take(c, p).reshape(-1, STEPS, 3)
    ]
    return {"all.csv": text(rows, f"{heading},target,user")}


INTERLEAVED = ",".join(f"a{axis}{step}" for step in range(STEPS) for axis in "XYZ")
PLANAR = ",".join(f"{axis}_{step}" for axis in "xyz" for step in range(STEPS))
LAYOUTS = {
    "class, then person": (by_path("{c}/subject{n}/1.csv"), {}),
    "person, then class": (by_path("user_{n}/{c}/1.csv"), {}),
    "person in the name": (by_path("{c}/S{n}_take.csv"), {}),
    "pattern": (by_path("{p}-{c}.csv") | {"x.csv": "1,2"}, {"file_pattern": "{group}-{label}"}),
    "folder for each person": (by_person("time (ms),x,y,z,class"), {}),
    "spaces": (by_person("time (ms),x,y,z,Activity", "  "), {}),
    "named by heading": (by_person("time (ms),x,y,z,what"), {"label_column": "WHAT"}),
    "named by number": (by_person(""), {"label_column": "5", "columns": ("2", "3", "4")}),
    "column of people": (one_table("Subject ID,time (ms),x,y,z,label"), {}),
    "named people": (one_table("who,time (ms),x,y,z,label"), {"group_column": "who"}),
    "window in each row": (row_windows(INTERLEAVED), {}),
    "one axis after the other": (row_windows(PLANAR, "F"), {}),
}


def load_for_model(folder: Path, options: dict, ends: ModelTensors, window: Window | None = None):
    file = open_samples(folder, "data", pattern=options.get("file_pattern"))
    ends, cut = ends.with_sensor(Sensor.of(Options(**options))), CutSettings(window)
    return split_into_calls(load_recording_part(file.whole(), "d", ends, cut), ends, cut, "d")


def check_windows(x, labels, groups) -> None:
    """Check that all 12 windows are there, each with the class and person that it was made of."""
    kinds, people = np.floor(np.reshape(x, (12, -1))[:, :2] + 0.5).astype(int).T
    assert list(labels) == [CLASSES[kind] for kind in kinds]
    assert len({*zip(groups, people, strict=True)}) == len({*groups}) == 2


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_command_finds_the_same_windows_labels_and_groups(layout, tmp_path):
    files, options = LAYOUTS[layout]
    folder = write(tmp_path / "d", files)
    found = read_data_set(folder, ReadOptions(**options))
    windows = found.cut_windows(STEPS)
    check_windows(windows.x.mean(1), np.array(found.classes)[windows.labels], windows.groups)
    made = [w for c in range(3) for p in range(2) for w in take(c, p).reshape(-1, STEPS * 3)]
    assert {w.tobytes() for w in windows.x} == {w.astype("f4").tobytes() for w in made}

    write_features(MOTION, folder, tmp_path / "f.npz", **options)
    with np.load(tmp_path / "f.npz") as file:
        means = file["x"].reshape(12, 3, -1)[:, :, 0]
        check_windows(means, file["classes"][file["labels"]], file["groups"])

    if layout != "one axis after the other":  # a model without features takes a row as it is
        ends = ModelTensors([spec(1, STEPS, 3)], spec(1, 3), classes=CLASSES)
        loaded = load_for_model(folder, options, ends)
        np.testing.assert_array_equal(values(loaded)[:, 0], windows.x)
        check_windows(windows.x.mean(1), np.array(CLASSES)[loaded.labels], loaded.groups)


def test_one_table_for_a_model_has_no_window_across_its_groups():
    (table,) = one_table("machine,time (ms),x,y,z,label").values()
    said = {"classes": CLASSES, "step": 3, "sensor": Sensor(rate=50), "output": spec(1, 3)}
    found = read(table.encode(), spec(1, STEPS, 3), name="d.csv", **said)
    check_windows(values(found)[:, 0].mean(1), np.array(CLASSES)[found.labels], found.groups)
    assert not [remark for remark in found.remarks if "jumps back" in remark]


@pytest.mark.parametrize(
    ("separator", "encoding", "case", "title"),
    [
        *product([",", ";", "\t", "|", " "], ["utf-8"], [str.upper], ["", "Left wrist, day 2\n\n"]),
        *product([";", " "], ["utf-8-sig", "utf-16", "cp1252"], [str.title], ["Gerät Süd\n"]),
    ],
)
@pytest.mark.parametrize("saved", ["plain", "empty rows", "crlf", "quoted", "decimal comma"])
def test_a_log_saved_in_another_way_gives_the_same_result(
    separator, encoding, case, title, saved, tmp_path
):
    rows = [[PEOPLE[p], *row] for p in range(2) for row in rows_of(p)[::4]]
    plain = write(tmp_path, {"plain.csv": text(rows, "user,time (ms),x,y,z,activity")})
    heading = case("user,time (ms),x,y,z,activity")
    if saved == "quoted":
        rows = [[f'"{row[0]}"', *row[1:-1], f'"{row[-1]}"'] for row in rows]
        heading = ",".join(f'"{each}"' for each in heading.split(","))
    content = text(rows, heading, separator)
    content = {
        "empty rows": content.replace("\n", f"\n\n{separator * 5}\n", 9),
        "crlf": content.replace("\n", "\r\n"),
        "decimal comma": content.replace(".", ",") if separator != "," else content,
    }.get(saved, content)
    (tmp_path / "other.csv").write_bytes((title + content).encode(encoding))
    want, got = (read_data_set(plain / name) for name in ("plain.csv", "other.csv"))
    assert (got.classes, got.groups, got.rate) == (CLASSES, PEOPLE, 12.5)
    for ours, theirs in zip(got.recordings, want.recordings, strict=True):
        np.testing.assert_array_equal(ours.readings, theirs.readings)
        np.testing.assert_array_equal(ours.labels, theirs.labels)


def test_windows_overlap_as_asked_and_tell_where_the_label_changes(tmp_path):
    found = read_data_set(write(tmp_path, by_person("time (ms),x,y,z,class")))
    windows, rows = found.cut_windows(40, 10), np.array([row[1:4] for row in rows_of(0)], "f4")
    starts = np.arange(0, 192 - 40 + 1, 10)
    np.testing.assert_array_equal(windows.x[: len(starts)], [rows[at : at + 40] for at in starts])
    assert windows.labels.tolist() == 2 * ((starts + 39) // 64).tolist()
    assert windows.is_mixed.tolist() == 2 * (starts // 64 != (starts + 39) // 64).tolist()
    assert (found.rate, found.axes, windows.overlap) == (50, ("x", "y", "z"), 4)
    with pytest.raises(UsageError, match="no recording has the 193 labelled readings"):
        found.cut_windows(193)
    assert not found.cut_windows(193, pad=True).x[:, -1].any()


def test_rows_of_windows_without_headings_as_nanoedge_saves_them(tmp_path):
    files = {f"{c}.csv": text(take(k, 0).reshape(2, -1), "", " ") for k, c in enumerate(CLASSES)}
    found = read_data_set(write(tmp_path, files))
    assert (found.classes, found.window) == (CLASSES, STEPS)
    np.testing.assert_array_equal(found.cut_windows(STEPS).x[2], take(1, 0)[:STEPS].astype("f4"))


@pytest.mark.parametrize("names", [("1", "2"), ("-1", "1")])
def test_the_label_before_each_window_as_in_the_ucr_archive(names, tmp_path):
    rows = [[names[n % 2], *take(n % 2, n, 30)[:, 0]] for n in range(10)]
    files = {"Gun_TRAIN.tsv": text(rows[:6], "", "\t"), "Gun_TEST.tsv": text(rows[6:], "", "\t")}
    found = read_data_set(write(tmp_path, files))
    windows = found.cut_windows(30)
    assert (found.classes, windows.is_test.tolist()) == (names, [False] * 6 + [True] * 4)
    assert windows.labels.tolist() == np.rint(windows.x.mean((1, 2))).tolist()
    for scores in (1, 2):
        ends = ModelTensors([spec(1, 30, 1)], spec(1, scores), classes=names)
        loaded = load_for_model(tmp_path, {}, ends)
        assert loaded.labels.tolist() == [0, 1, 0, 1]
        np.testing.assert_array_equal(values(loaded)[:, 0], windows.x[6:])


def test_a_window_that_is_filled_up_with_nan_is_shorter(tmp_path):
    rows = [[n % 2, *take(0, n, 30 - n)[:, 0], *["NaN"] * n] for n in range(4)]
    found = read_data_set(write(tmp_path, {"a.tsv": text(rows, "", "\t")}))
    assert [len(each.readings) for each in found.recordings] == [30, 29, 28, 27]


def test_a_log_with_another_layout_is_left_out_although_it_has_columns_of_those_numbers(tmp_path):
    files = {
        f"{name}.csv": text([at, *row] for at, row in enumerate(take(0, 0))) for name in CLASSES
    }
    files |= {"mix.csv": text(np.hstack([take(0, 0), take(1, 1)])), "old/a.csv": "1,2"}
    found = read_data_set(write(tmp_path, files))
    assert (found.classes, found.notes[0]) == (CLASSES, "left out old: a folder beside the files")
    assert any(
        note.startswith("mix.csv: has 6 columns (no headings), but most logs have 4")
        for note in found.notes
    )


@pytest.mark.parametrize("separator", [" ", ",", "\t"])
@pytest.mark.parametrize("names", [('"7"', '"3"'), ('"a b"', '"c"'), ("1", "2")])
def test_row_names_as_r_writes_them(separator, names):
    """See ?write.table: "By default there is no column name for a column of row names"."""
    table = text([[names[0], 1.5, 2, 1], [names[1], 3, 4, 0]], '"a","b","label"', separator)
    found = read(table.encode(), spec(1, 2), output=spec(1, 2), name="d.txt")
    assert (values(found).ravel().tolist(), found.labels.tolist()) == ([1.5, 2, 3, 4], [1, 0])


@pytest.mark.parametrize(("inputs", "groups"), [(2, ["7", "8"]), (3, None)])
def test_a_column_called_subject_stays_an_input_if_the_model_needs_it(inputs, groups):
    found = read(b"subject,a,b\n7,1,2\n8,3,4\n", spec(1, inputs), name="d.csv")
    assert (values(found).shape[-1], [*found.group_names] or None) == (inputs, groups)


def test_groups_go_with_a_data_frame():
    frame = pd.DataFrame({"a": [1.0, 2, 3], "user": [4.0, 5, 6]})
    file = pack_samples(add_groups((frame, [0, 1, 0]), np.array(["2b", "1", "2b"])), "data")
    found = read(file.data, spec(1, 2), output=spec(1, 2))
    assert [found.group_names[at] for at in found.groups] == ["2b", "1", "2b"]
    assert (values(found)[:, 0].tolist(), found.labels.tolist()) == (
        [[1, 4], [2, 5], [3, 6]],
        [0, 1, 0],
    )


def test_a_named_column_that_is_missing_is_an_error_unless_the_table_fits_without():
    said = {"name": "d.csv", "sensor": Sensor(label="lable")}
    with pytest.raises(UsageError, match=r"has no single column 'lable' \(it has a, b, what\)"):
        read(b"a,b,what\n1,2,0\n", spec(1, 2), **said)
    assert "lable" in read(b"a,b\n1,2\n", spec(1, 2), **said).remarks[0]


@pytest.mark.parametrize("window", [None, Window(inputs=(0,), axis=1, length=STEPS, hop=16)])
@pytest.mark.parametrize("content", [text(take(0, 0), "x,y,z"), "epoch,loss\n1,0.5\n"])
def test_a_foreign_folder_of_logs_is_named_and_left_out(window, content, tmp_path):
    write(tmp_path, by_path("{c}/{p}.csv") | {"extra/a.csv": content, "walk/empty.csv": ""})
    ends = ModelTensors([spec(1, 16 if window else STEPS, 3)], spec(1, 3), classes=CLASSES)
    found = load_for_model(tmp_path, {}, ends, window)
    judged = found.labelled_outputs(found.samples)
    assert found.labels.tolist() == [round(each[0, :, 0].mean()) for each in judged]
    assert len(judged) == (6 if window else 12)
    assert "d/extra/a.csv: was left out: the model has no class 'extra'" in found.remarks


@pytest.mark.parametrize(
    ("labels", "kept"),
    [
        ("idle ? Walk idle", [0, 2, 3]),
        ("idle run run idle", None),
        ("idle walk ? ? ?", None),
        ("1 2 3 1", None),
    ],
)
def test_only_a_few_foreign_labels_are_left_out(labels, kept):
    table = text(enumerate(labels.split()), "a,label").encode()
    given = {"output": spec(1, 3), "classes": CLASSES, "name": "d.csv"}
    if "3" in labels:
        with pytest.raises(UsageError, match="they count from 1"):
            read(table, spec(1, 1), **given)
    elif (found := read(table, spec(1, 1), **given)).labels is None:
        assert (kept, "is not one of the model's classes" in found.unlabelled) == (None, True)
    else:
        assert (values(found).ravel().tolist(), found.labels.tolist()) == (kept, [0, 1, 0])
        assert "left out 1 of 4 samples, as the model has no class '?'" in found.remarks


def test_one_score_takes_the_names_of_two_classes():
    given = {"output": spec(1, 1), "classes": ("normal", "fault"), "name": "d.csv"}
    assert read(b"a,label\n1,fault\n2,Normal\n", spec(1, 1), **given).labels.tolist() == [1, 0]


def test_columns_that_would_give_the_class_away_are_no_axes(tmp_path):
    files = {
        f"{name}.csv": text(
            [at / 50, *row, kind, at // 8 + at // 40] for at, row in enumerate(take(kind, 0))
        )
        for kind, name in enumerate(CLASSES)
    }
    found = read_data_set(write(tmp_path, files))
    np.testing.assert_array_equal(found.recordings[1].readings, take(1, 0).astype("f4"))
    assert (found.classes, found.rate) == (CLASSES, 50)


def test_a_folders_name_is_no_class_beside_those_of_a_column(tmp_path):
    files = by_person("time (ms),x,y,z,class") | {"spare/a.csv": text(take(0, 0), "x,y,z")}
    found = read_data_set(write(tmp_path, files))
    assert (found.classes, len(found.cut_windows(STEPS).x)) == (CLASSES, 12)
    assert "left out readings without a label, first in spare/a.csv" in found.notes


def test_letter_case_tells_only_single_letters_apart(tmp_path):
    files = {"1.csv": "x,label\n1,Walk\n2,letter_h\n", "2.csv": "x,label\n3,WALK\n4,letter_H\n"}
    found = read_data_set(write(tmp_path, files))
    assert found.classes == ("Walk", "letter_H", "letter_h")
    assert found.cut_windows(1).labels.tolist() == [0, 2, 0, 1]


FLAGGED = text([*row, at // 100] for at, row in enumerate(take(0, 0, 200)))


@pytest.mark.parametrize(
    ("files", "options", "message"),
    [
        ({"a/1.csv": FLAGGED, "b/1.csv": FLAGGED}, {}, "give --label-column 4"),
        ({"1.csv": "x,y,z,mode\n" + FLAGGED}, {}, "give --label-column mode"),
        ({"a/acc.csv": FLAGGED, "a/gyro.csv": FLAGGED}, {}, "come from different sensors"),
        ({"1.csv": FLAGGED}, {"label_column": 1}, "is not a class. Name the column"),
        ({"1.csv": FLAGGED}, {"file_pattern": "{label}_*"}, "matches no file, such as 1.csv"),
        ({"1.csv": FLAGGED}, {"file_pattern": "{label}{group}"}, "some text between them"),
        ({"1.csv": "x,y,z\n"}, {}, "has no row of numbers"),
    ],
)
def test_what_is_in_doubt_is_refused_with_the_option_that_settles_it(
    files, options, message, tmp_path
):
    with pytest.raises(UsageError) as refused:
        inspect_data.__wrapped__(write(tmp_path, files), **options)
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("form", "options"), [("{c}_{p}_1.csv", {}), ("{p}/{c}.csv", {"file_pattern": "{group}/*"})]
)
def test_people_are_never_taken_for_classes(form, options, tmp_path):
    assert inspect_data(write(tmp_path, by_path(form)), **options).classes == ()


@pytest.mark.parametrize("end", ["_1", "-01", ".1", ""])
def test_names_that_repeat_in_each_folder_get_a_note_with_a_working_pattern(end, tmp_path):
    found = inspect_data(write(tmp_path, by_path("{p}/{c}" + end + ".csv")))
    (note,) = (each for each in found.notes if "{group}" in each)
    assert found.classes == PEOPLE
    as_class, as_group = (inspect_data(tmp_path, file_pattern=x) for x in note.split('"')[1::2])
    assert (as_class.classes, as_class.groups) == (CLASSES, PEOPLE)
    assert (as_group.classes, as_group.groups) == (PEOPLE, CLASSES)


@pytest.mark.parametrize("form", ["{p}/{c}_1.csv", "{p}/monday/{c}2.csv", "user{n}/{c}.csv"])
def test_names_of_the_models_classes_make_the_folders_groups(form, tmp_path):
    file = open_samples(write(tmp_path, by_path(form)), "data", classes=CLASSES)
    ends, cut = ModelTensors([spec(1, STEPS, 3)], spec(1, 3), classes=CLASSES), CutSettings(None)
    loaded = split_into_calls(load_recording_part(file.whole(), "d", ends, cut), ends, cut, "d")
    check_windows(values(loaded)[:, 0].mean(1), np.array(CLASSES)[loaded.labels], loaded.groups)


@pytest.mark.parametrize(
    ("form", "choice", "labels", "has_note"),
    [
        ("{c}/{p}_1.csv", FolderChoice(classes=CLASSES), CLASSES, False),
        ("{c}/{c}_{n}.csv", FolderChoice(), CLASSES, False),
        ("{c}/S{n}_take.csv", FolderChoice(), CLASSES, False),
        ("{n}/{c}_1.csv", FolderChoice(classes=CLASSES), (1, 2), True),
        ("{p}/{c}_1.csv", FolderChoice(classes=("a", "b")), PEOPLE, True),
    ],
)
def test_folders_otherwise_stay_the_classes(form, choice, labels, has_note, tmp_path):
    found = open_folder(write(tmp_path, by_path(form)), "data", choice)
    assert ({*found.labels.tolist()}, bool(found.notes)) == ({*labels}, has_note)


def test_inspect_counts_each_class_of_each_split_and_names_what_was_left_out(tmp_path):
    files = by_path("train/{c}/user{n}_1.csv") | {
        "test/walk/user2_9.csv": text(take(1, 1), "x,y,z")
    }
    files |= {"test/idle/user3_1.csv": text(take(0, 1, 20), "x,y,z"), "plots/a.svg": "<svg/>"}
    found = inspect_data(write(tmp_path, files))
    assert (found.splits, found.groups) == (("train", "test"), ("user1", "user2", "user3"))
    idle = [(x.split, x.recordings, x.readings, x.groups) for x in found.parts if x.label == "idle"]
    # Training loses the 20 readings that the test repeats.
    assert (idle, found.lengths) == ([("test", 1, 20, 1), ("train", 2, 108, 2)], (20, 64, 64))
    assert "left out plots: a folder beside the splits" in found.notes
    assert any(note.startswith("the group user2 is in several splits") for note in found.notes)


def test_sounds_are_read_at_the_rate_that_most_have(tmp_path):
    for name, rate in (("0_ann_1", 8000), ("1_ann_1", 8000), ("1_bob_1", 16000)):
        wavfile.write(tmp_path / f"{name}.wav", rate, np.full(rate // 10, 16384, np.int16))
    found = read_data_set(tmp_path, ReadOptions(file_pattern="{label}_{group}_*"))
    windows = found.cut_windows(800)
    assert (found.rate, windows.labels.tolist(), windows.groups.tolist()) == (
        8000,
        [0, 1, 1],
        [0, 0, 1],
    )
    np.testing.assert_allclose(windows.x, 0.5, atol=1e-3)


@pytest.mark.parametrize("axes_first", [False, True])
@pytest.mark.parametrize("saved", ["npz", "arrays", "a file for each"])
def test_numpy_files(saved, axes_first, tmp_path):
    labels = np.arange(6) % 3
    x = np.stack([take(kind, at // 3, STEPS) for at, kind in enumerate(labels)]).astype("f4")
    stored = x.swapaxes(1, 2) if axes_first else x
    if saved == "npz":
        more = {"classes": CLASSES, "rate": 50, "test": np.arange(6) > 2}
        np.savez(path := tmp_path / "d.npz", x=stored, labels=labels, **more)
    for split, rows in (("train", slice(3)), ("test", slice(3, 6))) if saved != "npz" else ():
        path = tmp_path
        arrays = {f"X_{split}": stored[rows], f"y_{split}": np.array(CLASSES)}
        if saved != "arrays":
            arrays = {f"{split}/{c}/1": each for c, each in zip(CLASSES, stored[rows], strict=True)}
        for name, array in arrays.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            np.save(path / name, array)
    found = read_data_set(path)
    windows = found.cut_windows(STEPS)
    np.testing.assert_array_equal(windows.x, x)
    assert (found.classes, windows.labels.tolist()) == (CLASSES, labels.tolist())
    assert windows.is_test.tolist() == [False] * 3 + [True] * 3
    if saved != "npz":
        ends = ModelTensors([spec(1, STEPS, 3)], spec(1, 3), classes=CLASSES)
        loaded = load_for_model(path, {}, ends)
        np.testing.assert_array_equal(values(loaded)[:, 0], x[3:])
        assert loaded.labels.tolist() == [0, 1, 2]


def test_a_coco_file_that_is_cut_anywhere_is_named(tmp_path):
    image = {"id": 1, "file_name": "a.png", "width": 8, "height": 8}
    box = {"image_id": 1, "category_id": 1, "bbox": [0, 0, 4, 4]}
    whole = json.dumps({"categories": [{"id": 1}], "images": [image], "annotations": [box]})
    file, pictures = tmp_path / "_annotations.coco.json", [tmp_path / "a.png"]
    for content in (*(whole[:end] for end in range(len(whole))), whole.replace("a.png", "b.png")):
        file.write_text(content)
        with pytest.raises(UsageError, match=r"_annotations\.coco\.json: "):
            find_annotations(tmp_path, pictures)
    file.write_text(whole, "utf-16")
    assert find_annotations(tmp_path, pictures).boxes[pictures[0]].shape == (1, 5)


@pytest.mark.parametrize(
    ("form", "count"), [("{c}_{n}.csv", 1), ("{c}_{n}.csv", 20), ("{c}/{p}.csv", 3)]
)
def test_stray_files_are_no_class(form, count, tmp_path):
    strays = {f"data_part{at}.csv": text(take(0, 0), "x,y,z") for at in range(count)}
    folder = write(tmp_path / "d", by_path(form) | strays)
    found = read_data_set(folder)
    assert (found.classes, len(found.cut_windows(STEPS).x)) == (CLASSES, 12)
    assert any("left out" in note and "data_part0.csv" in note for note in found.notes)
    write_features(MOTION, folder, tmp_path / "f.npz")
    with np.load(tmp_path / "f.npz") as file:
        assert (tuple(file["classes"]), len(file["x"]), len(file["labels"])) == (CLASSES, 12, 12)


def test_groups_with_very_long_names_stay_apart(tmp_path):
    names = ("ann", "p" * 300 + "a", "p" * 300 + "b")
    rows = [[*row, name] for at, name in enumerate(names) for row in take(0, at)]
    write(tmp_path, {"log.csv": text(rows, "x,y,z,subject")})
    assert len(read_data_set(tmp_path / "log.csv").groups) == 3


@pytest.mark.parametrize(
    ("heading", "label", "encoding", "is_told"),
    [
        ("x", "běh", "cp1250", True),
        ("x", "šťastný", "cp1250", True),
        ("x", "бег", "cp1251", True),
        ("x", "běh", "utf-8", False),
        ("x", "běh", "utf-16", False),
        ("výška", "run", "cp1250", False),
    ],
)
def test_labels_that_depend_on_a_code_page_get_a_note(heading, label, encoding, is_told, tmp_path):
    rows = [f"{np.sin(x):.3f},{np.cos(x):.3f},{('walk', label)[x // 100]}" for x in range(200)]
    (tmp_path / "a.csv").write_text("\n".join([f"{heading},z,label", *rows]), encoding)
    for is_table in (False, True):
        notes = inspect_data(tmp_path / "a.csv", table=is_table).notes
        assert any("labels were read as Windows-1252" in note for note in notes) == is_told
