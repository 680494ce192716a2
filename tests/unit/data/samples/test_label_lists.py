"""Lists of labels and label tracks give the classes, and files that are not used are named."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.data_sets.layouts import encode_wav
from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.folders.sample_folders import FolderChoice
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.prepare.training.packing import pack_data_set

NAMES = ("left/a", "left/b", "right/c", "right/d")
CLASSES = ("run", "walk", "walk", "run")


def write_logs(folder, names=NAMES) -> None:
    for seed, name in enumerate(names):
        write(folder / f"{name}.csv", "x,y,z", *to_lines(noise(seed)))


def write_sound(path, seed: int) -> np.ndarray:
    samples = np.random.default_rng(seed).integers(-9999, 9999, 8000, "<i2")
    write(path).write_bytes(encode_wav(samples.tobytes()))
    return samples / 32768


def list_classes(data) -> list[str]:
    return [data.classes[recording.labels[0]] for recording in data.recordings]


@pytest.mark.parametrize(
    ("name", "headings", "form"),
    [
        ("labels.csv", ["file,label"], "{0}.csv,{2}"),
        ("labels.txt", [], "{0}.csv {2}"),
        ("labels.csv", ["ID;Activity"], "{1};{2}"),
        ("meta/overview.tsv", ["fold\tcategory\tfilename"], "1\t{2}\t{1}.csv"),
    ],
)
def test_a_list_gives_the_classes(name, headings, form, tmp_path):
    write_logs(tmp_path)
    rows = (form.format(x, x[-1], label) for x, label in zip(NAMES, CLASSES, strict=True))
    write(tmp_path / name, *headings, *rows)
    data = read(tmp_path)
    assert tuple(list_classes(data)) == CLASSES
    assert f"the classes are those in {name}" in data.notes


def test_a_list_among_the_logs_has_groups_and_splits(tmp_path):
    write_logs(tmp_path, "1234")
    rows = ("1.csv,up,ann,train", "2.csv,down,ann,train", "3.csv,up,bo,test", "7.csv,up,bo,test")
    write(tmp_path / "takes.csv", "file,class,subject,split", *rows)
    data = read(tmp_path)
    assert [(x.group, x.split) for x in data.recordings][1:] == [("ann", "train"), ("bo", "test")]
    assert "left out takes.csv, line 5: there is no file '7.csv'" in data.notes
    assert "left out 4.csv: no list or track gives a class" in data.notes


@pytest.mark.parametrize(
    ("headings", "form"), [([], "{row},{value}"), (["id,x,activity"], "{row},{value},{label}")]
)
def test_numbered_logs_of_a_class_such_as_metal_are_no_lists(headings, form, tmp_path):
    for seed, name in enumerate(("metal/1", "metal/2", "wood/1", "wood/2")):
        label = name.partition("/")[0]
        rows = enumerate(to_lines(noise(seed)[:, :1]))
        lines = (form.format(row=row, value=value, label=label) for row, value in rows)
        write(tmp_path / f"{name}.csv", *headings, *lines)
    assert sorted(list_classes(read(tmp_path))) == ["metal", "metal", "wood", "wood"]


def test_a_list_that_has_lost_its_leading_zeros_is_explained(tmp_path):
    write_logs(tmp_path, ("left/001", "left/002", "right/003", "right/004"))
    write(tmp_path / "labels.csv", "id,label", "1,up", "2,down", "3,up", "4,down")
    reason = "there is no file '1'; if it is left/001.csv, write that name, with its zeros"
    assert any("labels.csv" in note and reason in note for note in read(tmp_path).notes)


def test_the_names_of_two_lists_are_splits(tmp_path):
    write_logs(tmp_path, [f"logs/{number}" for number in range(4)])
    write(tmp_path / "train.csv", "path,label", "logs/0.csv,a", "logs/1.csv,b")
    write(tmp_path / "test.csv", "path,label", "logs/2.csv,a", "logs/3.csv,b")
    assert [x.split for x in read(tmp_path).recordings] == ["train", "train", "test", "test"]


@pytest.mark.parametrize("labels", [("left", "right"), ("0", "1")])
def test_a_list_that_repeats_the_folders_keeps_the_digest(labels, tmp_path):
    write_logs(tmp_path)
    before = pack_data_set(read(tmp_path))
    write(tmp_path / "labels.csv", "file,label", *(f"{x}.csv,{labels[x[0] == 'r']}" for x in NAMES))
    assert pack_data_set(read(tmp_path)) == before


def test_a_pattern_with_the_class_comes_before_a_list(tmp_path):
    write_logs(tmp_path)
    write(tmp_path / "labels.csv", "file,label", "a,run", "b,walk")
    data = read(tmp_path, file_pattern="{label}/*")
    assert data.classes == ("left", "right")
    assert "these tables or text files were not used: labels.csv" in data.notes


def test_a_model_is_tested_on_the_classes_of_a_list(tmp_path):
    write_logs(tmp_path)
    rows = ("a,run,train", "b,walk,test", "c,run,test")
    write(tmp_path / "labels.csv", "file,label,split", *rows)
    folder = open_folder(tmp_path, "data", FolderChoice(classes=("run", "walk")))
    labels = {path.stem: label for path, label in zip(folder.paths, folder.labels, strict=True)}
    assert labels == {"b": "walk", "c": "run"}
    assert folder.notes == (
        "only the split test was read, and not train",
        "the classes are those in labels.csv",
        "left out right/d.csv: no list or track gives a class",
    )


def test_a_wrong_row_of_a_list_is_refused_with_its_line(tmp_path):
    write_logs(tmp_path, ("left/1", "right/1"))
    write(tmp_path / "labels.csv", "file,label", "left/1.csv,a", "1.csv,b")
    with pytest.raises(UsageError, match=r"labels\.csv, line 3: '1\.csv' may be left/1\.csv or"):
        read(tmp_path)


def test_a_row_with_a_bare_name_means_the_file_in_its_class_and_split(tmp_path):
    names = [(split, label) for split in ("train", "test") for label in ("run", "walk")]
    write_logs(tmp_path, [f"{split}/{label}/1" for split, label in names])
    write(tmp_path / "labels.csv", "file,split,label", *(f"1.csv,{x},{y}" for x, y in names))
    assert list_classes(read(tmp_path)) == ["run", "walk", "run", "walk"]


def test_label_tracks_cut_the_recordings(tmp_path):
    """The line with a backslash has the frequencies of the label above it."""
    samples = write_sound(tmp_path / "garden/1.wav", 0)
    track = ("0.100000\t0.400000\thum", "\\\t20.0\t400.0", "0.3\t1.2\tbeep", "0.5\t0.5\tclick")
    write(tmp_path / "garden/1.txt", *track)
    write_sound(tmp_path / "noise/1.wav", 1)
    data = read(tmp_path)
    assert list_classes(data) == ["hum", "beep", "noise"]
    np.testing.assert_array_equal(data.recordings[0].readings[:, 0], samples[800:3200])
    np.testing.assert_array_equal(data.recordings[1].readings[:, 0], samples[3200:])
    for words in ("garden/1.txt", "labels that overlap", "without a duration", "no row or label"):
        assert any(words in note for note in data.notes)


def test_a_label_track_cuts_a_log(tmp_path):
    write(tmp_path / "day.csv", "time_ms,x,y,z", *to_lines(np.arange(100) * 10 + 70, noise(0)))
    write(tmp_path / "day.txt", "0\t0.3\tsit", "0.3\t1\twalk")
    data = read(tmp_path)
    assert (list_classes(data), list_lengths(data)) == (["sit", "walk"], [30, 70])


def test_a_list_may_name_a_damaged_recording(tmp_path):
    for seed in range(4):
        write_sound(tmp_path / f"{seed}.wav", seed)
    write(tmp_path / "4.wav")
    write(tmp_path / "labels.csv", "file,label", *(f"{x}.wav,{'ab'[x % 2]}" for x in range(5)))
    data = read(tmp_path)
    assert list_classes(data) == ["a", "b", "a", "b"]
    assert any("4.wav: is not a WAV, FLAC or Ogg file" in note for note in data.notes)


def test_a_table_beside_the_splits_is_named(tmp_path):
    write_logs(tmp_path, ("train/a/1", "train/b/1", "test/a/1", "stray"))
    assert "these tables or text files were not used: stray.csv" in read(tmp_path).notes


def test_times_that_tell_where_a_clip_is_from_do_not_cut_it(tmp_path):
    """UrbanSound8K's list has such times."""
    for seed in range(2):
        write_sound(tmp_path / f"fold1/{seed}.wav", seed)
    rows = ("0.wav,0.5,1.5,3,dog", "1.wav,58,59,2,horn")
    write(tmp_path / "clips.csv", "slice_file_name,start,end,classID,class", *rows)
    data = read(tmp_path)
    assert (list_classes(data), list_lengths(data)) == (["dog", "horn"], [8000, 8000])


def test_tables_and_text_that_are_not_used_are_named(tmp_path):
    for seed, name in enumerate(("yes/1", "no/1")):
        write_sound(tmp_path / f"{name}.wav", seed)
    write(tmp_path / "yes/1.txt", "yes please")
    write(tmp_path / "labels.csv", "code,meaning", "y,yes")
    write(tmp_path / "README.txt", "Two words.")
    data = read(tmp_path)
    assert data.classes == ("no", "yes")
    assert data.notes == ("these tables or text files were not used: labels.csv, yes/1.txt",)


@pytest.mark.parametrize("encoding", ["cp1250", "utf-8"])
def test_a_list_whose_labels_depend_on_a_code_page_gets_a_note(encoding, tmp_path):
    write_logs(tmp_path)
    rows = (f"{x}.csv,{label}" for x, label in zip(NAMES, ("běh", "chůze") * 2, strict=True))
    (tmp_path / "labels.csv").write_text("\n".join(["file,label", *rows]), encoding)
    note = "labels.csv: labels were read as Windows-1252"
    assert any(note in x for x in read(tmp_path).notes) == (encoding == "cp1250")
