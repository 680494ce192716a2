"""The index: what it shows, how corrections are read, and which rows are refused."""

from __future__ import annotations

import csv
import io
import re

import numpy as np
import pytest

from tests.fuzz.data_sets.checks import describe_takes
from tests.fuzz.data_sets.layouts import encode_wav
from tests.support.samples.logs import list_lengths, noise, read, to_lines, write
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.folders.index_files import (
    IndexFile,
    IndexRow,
    format_index,
    parse_index,
)
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.prepare.training.packing import pack_data_set

TIMES = np.arange(100) * 10


def as_index(*lines: str) -> IndexFile:
    return IndexFile("index.csv", "\n".join(lines).encode())


def list_rows(data, *headings: str) -> list[tuple[str, ...]]:
    rows = csv.DictReader(io.StringIO(write_index(data).decode("utf-8-sig")))
    return [tuple(row[heading] for heading in headings) for row in rows]


def list_classes(data) -> list[str]:
    return [data.classes[recording.labels[0]] for recording in data.recordings]


@pytest.fixture
def folder(tmp_path):
    for seed, name in enumerate(("run/1", "run/2", "walk/1", "walk/2")):
        write(tmp_path / f"data/{name}.csv", "time_ms,x,y,z", *to_lines(TIMES, noise(seed)))
    return tmp_path / "data"


def test_a_name_with_many_months_is_written_without_backtracking():
    name = "1" + "mar" * 60 + "_"
    assert f"\n{name},".encode() in format_index([IndexRow(name)], in_seconds=False)


def test_the_index_has_the_lines_of_each_take_and_class(tmp_path):
    labels = ["sit"] * 30 + ["walk"] * 70
    lines = to_lines(noise(0), labels, ["ann"] * 100)
    log = write(tmp_path / "day.csv", "x,y,z,label,user", *lines[:60], "-,-,-", *lines[60:])
    assert write_index(read(log)).decode().splitlines() == [
        "file,take,first_row,last_row,class,group,split,used,note",
        "day.csv,1,2,31,sit,ann,,yes,",
        "day.csv,1,32,61,walk,ann,,yes,",
        "day.csv,2,63,102,walk,ann,,yes,",
    ]


def test_the_index_lists_what_is_not_used(folder):
    write(folder / "run/empty.csv", "time_ms,x,y,z")
    write(folder / "stray.csv", "time_ms,x,y,z", *to_lines(TIMES, noise(9)))
    (folder / "walk/2 copy.csv").write_bytes((folder / "walk/2.csv").read_bytes())
    unused = [row for row in list_rows(read(folder), "file", "used") if row[1] != "yes"]
    assert unused == [("run/empty.csv", "no"), ("stray.csv", "no"), ("walk/2 copy.csv", "copy")]


def test_corrections_decide_what_is_read(folder):
    index = as_index(
        "file,first_row,last_row,class,group,split,used",
        "run/1.csv,2,41,jog,ann,train,yes",
        "run/1.csv,52,,sprint,ann,train,yes",
        "run/2.csv,,,jog,bo,test,yes",
        "walk/1.csv,,,walk,bo,train,no",
    )
    data = read(folder, index=index)
    assert list_classes(data) == ["jog", "sprint", "jog"]
    assert [(x.group, x.split) for x in data.recordings] == [
        ("ann", "train"),
        ("ann", "train"),
        ("bo", "test"),
    ]
    np.testing.assert_array_equal(data.recordings[0].readings, noise(0)[:40])
    np.testing.assert_array_equal(data.recordings[1].readings, noise(0)[50:])
    assert data.has_stated_groups
    assert "left out walk/2.csv: not in the index" in data.notes
    assert any("run/1.csv: has readings that no row" in note for note in data.notes)


def test_a_column_that_the_index_lacks_comes_from_the_paths(folder):
    data = read(folder, index=as_index("file,group", "walk/1.csv,ann", "run/2.csv,bo"))
    assert [x.group for x in data.recordings] == ["bo", "ann"]
    assert list_classes(data) == ["run", "walk"]


def test_cells_that_r_has_filled_with_na_are_empty(folder):
    data = read(folder, index=as_index("file,last_row,class,group", '"run/1.csv",NA,"a",NA'))
    assert (data.groups, list_lengths(data)) == (("run/1.csv",), [100])


def test_rows_with_the_same_take_are_one_recording(folder):
    rows = ("run/1.csv,a,2,21,up", "run/1.csv,a,22,51,down", "run/1.csv,b,52,101,down")
    data = read(folder, index=as_index("file,take,first_row,last_row,class", *rows))
    assert [x.labels.tolist() for x in data.recordings] == [[1] * 20 + [0] * 30, [0] * 50]


@pytest.mark.parametrize("first_stamp", [0, 1_760_000_000])
def test_times_follow_the_stamps_of_a_log(first_stamp, tmp_path):
    stamps = 1_760_000_000_000 + TIMES + 200 * (TIMES >= 300)  # a gap after 30 readings
    log = write(tmp_path / "log.csv", "time_ms,x,y,z", *to_lines(stamps, noise(0)))
    index = as_index("file,start,end,class", f"log.csv,{first_stamp + 0.6},{first_stamp + 0.8},a")
    np.testing.assert_array_equal(read(log, index=index).recordings[0].readings, noise(0)[40:60])


@pytest.mark.parametrize(
    "lines",
    [
        ("file,start,end,class", "a.wav,0.25,0.5,hum"),
        ("file;start;end;class", "a.wav;0,25;0,5;hum"),
        ("filename,start_ms,end_ms,label", "a,250,500,hum"),
        ("file,start_sample,end_sample,class", "a.wav,2000,4000,hum"),
    ],
)
def test_a_wav_file_is_cut_by_times(lines, tmp_path):
    samples = np.random.default_rng(0).integers(-9999, 9999, 8000, "<i2")
    (tmp_path / "a.wav").write_bytes(encode_wav(samples.tobytes()))
    data = read(tmp_path, index=as_index(*lines))
    np.testing.assert_array_equal(data.recordings[0].readings[:, 0] * 32768, samples[2000:4000])
    assert list_rows(data, "start", "end", "class", "used") == [
        ("0", "0.25", "", "no"),
        ("0.25", "0.5", "hum", "yes"),
        ("0.5", "1", "", "no"),
    ]


def write_unusual_set(kind: str, folder) -> tuple[object, Training]:
    """Write a data set of a `kind` that the generator lacks; return its path and its training."""
    labels = np.repeat(["a", "b"], 50)
    if kind == "machines in turn":
        lines = to_lines(TIMES // 20 * 20, ["m1", "m2"] * 50, noise(0), labels)
        return write(folder / "log.csv", "time_ms,machine,x,y,z,label", *lines), Training()
    if kind == "newest first":
        lines = to_lines(TIMES, noise(0), labels)[::-1]
        return write(folder / "log.csv", "time_ms,x,y,z,label", *lines), Training()
    if kind == "resampled":
        for seed, factor in enumerate((1, 1, 1, 3, 0.4)):
            lines = to_lines(TIMES * factor, noise(seed), labels)
            write(folder / f"{seed}.csv", "time_ms,x,y,z,label", *lines)
    elif kind == "a window in each row":
        for seed, split in enumerate(("TRAIN", "TEST")):
            write(folder / f"Gun_{split}.csv", *to_lines([1, 2] * 10, noise(seed, 20, 30)))
    elif kind == "arrays":
        windows = noise(0, 20, 90).reshape(20, 30, 3)
        np.savez(folder / "x.npz", x=windows, y=[0, 1] * 10, test=np.arange(20) > 14)
        return folder / "x.npz", Training()
    elif kind == "values in paths":
        for seed, speed in enumerate(("5", "20", "35")):
            write(folder / f"{speed}/1.csv", "x,y,z", *to_lines(noise(seed)))
        return folder, Training(regression="label")
    else:
        write(folder / "rows.csv", "a,b,c,price", *to_lines(noise(0, 100, 4)))
        return folder, Training(table=True, regression="price")
    return folder, Training()


@pytest.mark.parametrize(
    "kind",
    [
        "machines in turn",
        "newest first",
        "resampled",
        "a window in each row",
        "arrays",
        "values in paths",
        "a table of values",
    ],
)
def test_the_written_index_gives_the_same_takes(kind, tmp_path):
    path, training = write_unusual_set(kind, tmp_path)
    data = read_for_training(path, None, ReadOptions(), training)
    index = IndexFile("index.csv", write_index(data))
    again = read_for_training(path, None, ReadOptions(index=index), training)
    assert describe_takes(again) == describe_takes(data)


def test_sorting_the_index_keeps_the_digest(folder):
    headings, *rows = write_index(read(folder)).decode().splitlines()
    data = read(folder, index=as_index(headings, *reversed(rows)))
    assert pack_data_set(data) == pack_data_set(read(folder))


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.encode("utf-8-sig"),
        lambda text: text.replace(",", ";").encode("cp1252"),
        lambda text: text.replace(",", "\t").encode("utf-16"),
        lambda text: f"sep=;\r\n{text.replace(',', ';')};;;\r\n".encode(),
        lambda text: f"File,,\n\n{text}".replace("\n", ",,\r").encode(),
        lambda text: re.sub("(.+)", r'"\1"', text).encode(),
        lambda text: (
            text.replace("/", "\\").replace("yes", "TRUE").replace(",2,", ",2.0,").encode()
        ),
        lambda text: text.replace("run/", "./RUN/").replace(",", " , ").encode(),
    ],
)
def test_the_index_survives_a_spreadsheet(save, folder):
    text = "File,First row,Class,Used\nrun/1.csv,2,öffnen,yes\nwalk/2.csv,52,zu,yes\n"
    data = read(folder, index=IndexFile("index.csv", save(text)))
    assert (list_classes(data), list_lengths(data)) == (["öffnen", "zu"], [100, 50])


def test_list_of_labels_in_an_unknown_encoding_is_not_passed_over(folder):
    (folder / "meta.csv").write_text("file,label\nrun/1.csv,a\nwalk/2.csv,b\n", "utf-16-le")
    with pytest.raises(UsageError, match=r"meta\.csv: .* UTF-16 without a byte order mark"):
        read(folder)


@pytest.mark.parametrize("labels", [("não", "ação"), ("créé", "fermé")])
def test_western_labels_with_many_accents_are_read(labels):
    rows = "".join(f"{number}.csv,{labels[number % 2]}\n" for number in range(20))
    index = parse_index(IndexFile("index.csv", f"file,class\n{rows}".encode("cp1252")))
    assert {row.label for row in index.rows} == set(labels)
    assert "read as Windows-1252" in index.notes[0]


def test_another_code_page_is_refused_only_where_it_garbles_labels():
    rows = "".join(f"{number}.csv,ходьба,walk\n" for number in range(20))
    index = parse_index(IndexFile("index.csv", f"file,comment,class\n{rows}".encode("cp1251")))
    assert {row.label for row in index.rows} == {"walk"}
    with pytest.raises(UsageError, match='Windows-1252 text: save it as "CSV UTF-8"'):
        parse_index(IndexFile("index.csv", f"file,class,comment\n{rows}".encode("cp1251")))


@pytest.mark.parametrize(
    "text",
    [
        *("=1+1", "+x", "-up", "@home", "\tx", "'quoted", "#1", "x ", "NA"),
        *("007", "1.50", "1e5", "3-4", "1/2", "10:30", "MARCH1", "TRUE", "1234567890123456"),
    ],
)
def test_text_that_a_spreadsheet_would_change_stays_text(text):
    written = format_index([IndexRow("a.csv", label=text)], in_seconds=False)
    assert list(csv.reader(io.StringIO(written.decode())))[1][4] == f"'{text}"
    assert parse_index(IndexFile("index.csv", written)).rows[0].label == text


@pytest.mark.parametrize("separator", [";", "\t"])
@pytest.mark.parametrize("text", ["a;=1+1;.csv", "a\t@b", "a; -1", "a\n=1", "a;'=1", "=a;;+1"])
def test_a_spreadsheet_with_another_separator_finds_no_formula(text, separator):
    written = format_index([IndexRow(text, label=text)], in_seconds=False)
    rows = csv.reader(io.StringIO(written.decode()), delimiter=separator)
    assert not [cell for row in rows for cell in row if cell.strip().startswith((*"=+-@",))]
    (row,) = parse_index(IndexFile("index.csv", written)).rows
    assert (row.file, row.label) == (text, text)


@pytest.mark.parametrize("text", ["walk", "12", "-1", 'a, "b"', "two\nlines", "走る", "2024/1.csv"])
def test_other_text_is_written_as_it_is(text):
    written = format_index([IndexRow("a.csv", label=text)], in_seconds=False)
    assert list(csv.reader(io.StringIO(written.decode("utf-8-sig"))))[1][4] == text
    assert parse_index(IndexFile("index.csv", written)).rows[0].label == text


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ("run/9.csv,,,,a,,yes", "has no recording 'run/9.csv'"),
        ("../outside.csv,,,,a,,yes", "has no recording '../outside.csv'"),
        ("{outside},,,,a,,yes", "has no recording"),
        ("/run/2.csv,,,,a,,yes", "has no recording"),
        ("2.csv,,,,a,,yes", "may be run/2.csv or walk/2.csv"),
        (",,,,a,,yes", "names no file"),
        ("run/2.csv,0,9,,a,,yes", "first_row is '0'"),
        ("run/2.csv,9,2,,a,,yes", "ends before it begins"),
        ("run/2.csv,2,500,,a,,yes", "run/2.csv ends with row 101"),
        ("run/2.csv,1,1,,a,,yes", "has no readings there"),
        ("run/2.csv,,,5,a,,yes", "run/2.csv ends after 1 seconds"),
        ("run/2.csv,2,9,1,a,,yes", "both rows and times"),
        ("run/1.csv,50,60,,a,,yes", "overlaps line 2"),
        ("run/2.csv,,,,a,holdout,yes", "split is 'holdout'"),
        ("run/2.csv,,,,a,,maybe", "used is 'maybe'"),
        ("run/2.csv,,,,a,,", "used is empty"),
        ("run/2.csv,,,,a,b,,yes", "has 8 cells"),
    ],
)
def test_a_wrong_row_is_refused_with_its_line(row, reason, folder):
    outside = write(folder.parent / "outside.csv", "time_ms,x,y,z", *to_lines(TIMES, noise(7)))
    headings = "file,first_row,last_row,end,class,split,used"
    index = as_index(headings, "run/1.csv,2,50,,a,,yes", "", row.format(outside=outside))
    with pytest.raises(UsageError, match=f"^index.csv, line 4: .*{re.escape(reason)}"):
        read(folder, index=index)


@pytest.mark.parametrize(
    ("data", "reason"),
    [(b"", "has no column 'file'"), (b"PK\3\4\0", "save the sheet as CSV"), (b"file", "no row")],
)
def test_a_file_that_is_no_index_is_refused(data, reason, folder):
    with pytest.raises(UsageError, match=reason):
        read(folder, index=IndexFile("index.csv", data))


def test_a_script_may_write_absolute_paths_inside_the_data_set(folder):
    index = as_index("path,label", f"{folder}/run/1.csv,a", "data/walk/1.csv,b")
    assert [x.file for x in read(folder, index=index).recordings] == ["run/1.csv", "walk/1.csv"]


def test_a_layout_that_is_refused_still_gives_an_index(folder):
    for seed in range(4):
        write(folder / f"{seed}.csv", "time_ms,x,y,z", *to_lines(TIMES, noise(10 + seed)))
    with pytest.raises(UsageError, match="is not in a class's folder"):
        read(folder)
    files = [file for (file,) in list_rows(read(folder, drafts_index=True), "file")]
    index = as_index("file,class", *(f"{file},{file[0]}" for file in files))
    assert read(folder, index=index).classes == ("0", "1", "2", "3", "r", "w")
