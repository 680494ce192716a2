"""Layouts of published data sets that the rules cannot read rightly get a note."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import noise, read, to_lines, write
from tinymlaas.client.orders.model_files import is_data_set
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.index_files import IndexFile
from tinymlaas.data.samples.training_sets.summary import summarise_recordings
from tinymlaas.data.samples.training_sets.written_index import write_index


def list_notes(data, words: str) -> list[str]:
    return [note for note in data.notes if words in note]


def write_logs(folder, *names: str) -> None:
    for seed, name in enumerate(names):
        write(folder / name, "x,y,z", *to_lines(noise(seed)))


@pytest.mark.parametrize(
    ("folder", "names"),
    [
        ("data", ("flex.csv", "punch.csv")),
        ("data/raw", ("flex_1.csv", "flex_2.csv", "punch_1.csv")),
        ("training/data", ("flex/1.csv", "punch/1.csv")),
    ],
)
def test_a_folder_around_the_classes_is_named(folder, names, tmp_path):
    write_logs(tmp_path / folder, *names)
    (note,) = list_notes(read(tmp_path), "give that folder")
    assert f"all recordings are in {folder}," in note
    assert "flex, punch" in note
    assert read(tmp_path / folder).classes == ("flex", "punch")


def test_a_folder_of_one_class_gets_no_note(tmp_path):
    write_logs(tmp_path / "normal", "fan_1.csv", "fan_2.csv")
    assert not list_notes(read(tmp_path), "give that folder")


def test_a_folder_gets_no_note_if_its_name_is_not_the_class(tmp_path):
    for seed, name in enumerate(("ann", "bo")):
        rows = to_lines(noise(seed), ["sit"] * 50 + ["walk"] * 50)
        write(tmp_path / f"data/{name}.csv", "x,y,z,label", *rows)
    assert not list_notes(read(tmp_path), "give that folder")
    assert not list_notes(read(tmp_path, file_pattern="{label}/{group}"), "give that folder")


def test_npz_files_beside_the_logs_are_named(tmp_path):
    write_logs(tmp_path, "walk/1.csv", "run/1.csv")
    np.savez(tmp_path / "walk/2.npz", noise(2))
    assert list_notes(read(tmp_path), "left out walk/2.npz")


def test_an_input_of_zeros_and_ones_may_be_another_class(tmp_path):
    grazing = np.repeat([0, 1], 100)
    walking = np.arange(200) // 10 % 2
    rows = to_lines(noise(0, 200), walking, grazing)
    log = write(tmp_path / "cow.csv", "x,y,z,walking,grazing", *rows)
    data = read(log, label_column="grazing")
    assert data.axes == ("x", "y", "z", "walking")
    (note,) = list_notes(data, "only 0 and 1")
    assert "walking" in note
    data = read(log, label_column="grazing", columns=data.axes)
    assert not list_notes(data, "only 0 and 1")


def test_switches_alone_are_plain_inputs(tmp_path):
    for seed, name in enumerate(("open", "shut")):
        write(tmp_path / f"{name}.csv", "left,right", *to_lines((noise(seed, 100, 2) > 0) * 1))
    assert not list_notes(read(tmp_path), "only 0 and 1")


def test_the_advice_for_columns_of_zeros_and_ones_gives_the_classes(tmp_path):
    grazing = np.arange(200) // 10 % 2
    log = write(tmp_path / "cow.csv", "x,y,z,is grazing", *to_lines(noise(0, 200), grazing))
    assert list_notes(read(log), '--label-column "is grazing"')
    assert read(log, label_column="is grazing").classes == ("0", "1")
    rows = to_lines(noise(0, 200), grazing, 1 - grazing)
    assert list_notes(read(write(log, "x,y,z,graze,walk", *rows)), "'label:graze'")
    assert read(write(log, "x,y,z,label:graze,label:walk", *rows)).classes == ("graze", "walk")


def test_a_pattern_chooses_npz_files_among_tables(tmp_path):
    write_logs(tmp_path, "one.csv", "two.csv")
    np.savez(tmp_path / "major_1.npz", x=noise(0))
    assert read(tmp_path, file_pattern="{label}_*").classes == ("major",)
    alone = summarise_recordings(read(tmp_path / "major_1.npz", file_pattern="{label}_*"))
    assert [note for note in alone.notes if "--file-pattern" in note] == [
        "--file-pattern was not used: it is for the files of a folder"
    ]


@pytest.mark.parametrize(
    ("names", "has_samples"),
    [
        (["model/saved_model.pb", "data/walk.csv", "data/run.csv"], True),
        (["manifest.json", "net.tflite", "walk/1.wav", "run/1.wav"], True),
        (["sketch/model.h", "yes/1.mp3", "no/1.mp3"], True),
        (["model/saved_model.pb", "model/assets/a.txt", "model/assets/b.txt"], False),
        (["MLmodel", "model.onnx", "input_example.csv", "conda.txt"], False),
        (["archive/data.pkl", "archive/data/0"], False),
    ],
)
def test_a_project_with_recordings_and_a_model_is_a_data_set(names, has_samples, tmp_path):
    for name in names:
        write(tmp_path / "project" / name, "")
    archive = shutil.make_archive(str(tmp_path / "project"), "zip", tmp_path, "project")
    assert is_data_set(tmp_path / "project") == is_data_set(Path(archive)) == has_samples


@pytest.mark.parametrize(
    "names",
    [("electrode_1", "electrode_10"), ("ann_ch1", "ann_ch2"), ("acc_x", "acc_y"), ("x", "y", "z")],
)
def test_a_file_for_each_channel_is_refused_with_a_pattern_that_works(names, tmp_path):
    paths = [f"{label}/{name}.csv" for label in ("fist", "rest") for name in names]
    for seed, path in enumerate(paths):
        write(tmp_path / path, "level", *to_lines(noise(seed, 100, 1)))
    with pytest.raises(UsageError, match="channels of one recording") as refusal:
        read(tmp_path)
    pattern = re.search("--file-pattern '(.*?)'", str(refusal.value))[1]
    data = read(tmp_path, file_pattern=pattern)
    assert data.classes == ("fist", "rest")
    assert [Path(recording.file).stem for recording in data.recordings] == [names[0]] * 2
    index = IndexFile("index.csv", write_index(read(tmp_path, drafts_index=True)))
    assert len(read(tmp_path, index=index).recordings) == 2 * len(names)


@pytest.mark.parametrize("form", ["{}.csv", "letter_{}.csv", "{}/1.csv", "axis_{}/1.csv"])
def test_classes_that_are_named_like_axes_are_no_channels(form, tmp_path):
    write_logs(tmp_path, *map(form.format, "xyz"))
    assert len(read(tmp_path).classes) == 3


@pytest.mark.parametrize(
    "names",
    [
        [f"{label}/{label}_{axis}.csv" for label in ("shake", "tilt") for axis in "xyz"],
        ["follow/follow1.csv", "follow/follow2.csv", *(f"lead/lead{n}.csv" for n in (1, 2, 3))],
    ],
    ids=["directions", "class"],
)
def test_takes_that_are_named_like_channels_are_read(names, tmp_path):
    write_logs(tmp_path, *names)
    assert [recording.file for recording in read(tmp_path).recordings] == names


def test_a_table_of_features_with_time_stamps_is_pointed_to_the_option(tmp_path):
    rows = to_lines(np.arange(100) * 6, noise(0), ["curl"] * 100, np.arange(100) // 50)
    table = write(tmp_path / "a.csv", "time,Feature_1,Feature_2,x_mean,exercise,label", *rows)
    assert list_notes(read(table), "give --table")
    data = read(table, table=True)
    assert not list_notes(data, "give --table")
    assert data.classes == ("0", "1")
    assert [column.name for column in data.columns if column.role == "label"] == ["label"]
