"""Files of marked events, as the tools that people use write them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.fuzz.data_sets.layouts import encode_wav
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.events import sources
from tinymlaas.data.samples.folders.data_sets import FileNotes
from tinymlaas.data.samples.folders.event_files import NotEventFile, read_events

BOTH = [(1.5, 2.25, "hey robot"), (61.0, 62.0, "stop")]
AUDACITY = "1.500000\t2.250000\they robot\n61.000000\t62.000000\tstop\n"


@pytest.mark.parametrize(
    "data",
    [
        AUDACITY.encode(),
        AUDACITY.replace(".", ",").replace("\n", "\r\n").encode("utf-16"),
        AUDACITY.replace("robot\n", "robot\n\\\t300.0\t4000.0\n").encode("utf-8-sig"),
        b"1.5 2.25 hey robot\n\n61 62 stop",
        b"# by hand\nstart,end,label\n1.5,2.25,hey robot\n61,62,stop\n,,\n",
        b'"Label";"Start [ms]";"End [ms]"\n"hey robot";1500;2250\n"stop";61000;62000\n',
        b"class, start_time, duration\nhey robot, 00:01.5, 0.75\nstop, 0:01:01, 1\n",
        b"Marks of day 2\n\nstart,end,activity\n1.5,2.25,hey robot\n61,62,stop\n",
        b"sep=|\nstart|end|label|\n1.500|2.250|hey robot|\n61.000|62.000|stop|\n",
        b'start_ms,end_ms,label\n"1,500.0","2,250",hey robot\n"61,000","62,000",stop\n',
        b'```csv\nstart,end,label\nms,ms,\n1500,2250,"hey\nrobot"\n61000,62000,stop\n```\n',
        b"hey robot,1.5,2.25\nstop,61,62\n",
        b"tmin\ttier\ttext\ttmax\n1.5\twords\they robot\t2.25\n61\twords\tstop\t62\n",
        b"a.wav\t1.5\t2.25\they robot\nb.wav\na.wav\t61\t62\tstop\n",
        b"filename\tonset\toffset\tevent_label\na.wav\t1.5\t2.25\they robot\nb.wav\t\t\t\n"
        b"a.wav\t61\t62\tstop\n",
        b"Selection\tView\tBegin Time (s)\tEnd Time (s)\tLow Freq (Hz)\tAnnotation\n"
        b"1\tWaveform 1\t1.5\t2.25\t100\they robot\n"
        b"1\tSpectrogram 1\t1.5\t2.25\t100\they robot\n2\tSpectrogram 1\t61\t62\t100\tstop\n",
    ],
)
def test_each_layout_gives_the_same_events(data):
    assert [mark[:3] for mark in read_events(data, "f")] == BOTH


def test_event_files_accept_points_sample_offsets_and_empty_labels():
    assert [m[:3] for m in read_events(b"3\t3\t\n4.5\n5\t6\t7\n", "f")] == [
        (3, 3, ""),
        (4.5, 4.5, ""),
        (5, 6, "7"),
    ]
    (mark,) = read_events(b"start_sample,end_sample\n8000,16000\n", "f")
    assert (mark.start, mark.end, mark.in_samples) == (8000, 16000, True)
    for text in (b"1.5 2 hey, robot", b"1,5 2 hey, robot"):
        assert [m[:3] for m in read_events(text, "f")] == [(1.5, 2, "hey, robot")]
    assert read_events(b"start,end\n", "f") == read_events(b"\n", "f") == []


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"start,end\n1,2\nsoon,4\n", "line 3: the start 'soon' is not a time"),
        (b"start,end\n1,inf\n", "line 2: the end 'inf' is not a time"),
        (b"5\t0.5\tyes\n", "line 1: the event ends at 0.5.*If the second number is a duration"),
        (b'start_ms,end_ms\n"4,000","5,000"\n', "line 2: '4,000' may have a decimal mark or a"),
        (b"start,end\n#DIV/0!,2\n", "line 2: the start '#DIV/0!' is not a time"),
        (b"file,start,end\na.wav,,2\n", "line 2: the start '' is not a time"),
        (b"start;end\n4 000;5 000\n", "line 2: the start '4 000' is not a time"),
        (b"start,end,label\n1,2,\x1b[0m\n", "line 2 has the control character"),
        (b"a,b\n1,2\n", "none of its headings names the start"),
        (b"start_sample,end_ms\n1,2\n", "partly in samples"),
    ],
)
def test_event_file_error_is_reported_with_its_line(data, said):
    with pytest.raises(UsageError, match=said):
        read_events(data, "f")


def test_columns_of_an_event_table_that_are_not_read_are_named():
    notes = FileNotes()
    for name in ("a", "b"):
        read_events(b"start,end,what,who,\n1,2,fall,3,\n", name, notes)
    assert notes.summarise() == ("a and 1 more: these columns were not read: what, who",)


def test_a_transcript_has_no_events():
    for text in (b"Hey robot, stop.", b"set a timer for 5 minutes please", b"room 12 is free"):
        with pytest.raises(NotEventFile):
            read_events(text, "f")


def _tree(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode() or encode_wav(bytes(2)))


def test_recordings_are_found_with_their_folders_and_label_files(tmp_path):
    names = ("yes/anna/1.WAV", "yes/._1.wav", "tv/a.wav", "tv/b.m4a", "day/1.wav", "day/2.wav")
    _tree(tmp_path, dict.fromkeys(names, "") | {"day/1.txt": AUDACITY, "tv/a.txt": "the news"})
    remarks: list[str] = []
    found = sources.find_recordings([tmp_path, tmp_path / "tv"], None, remarks)
    assert [(s.path.relative_to(tmp_path).as_posix(), s.folder, len(s.marks)) for s in found] == [
        ("day/1.wav", None, 2),
        ("day/2.wav", None, 0),
        ("tv/a.wav", "tv", 0),
        ("yes/anna/1.WAV", "yes", 0),
    ]
    assert "b.m4a are not WAV, FLAC or Ogg" in remarks[0]
    assert "a.txt, have no times" in remarks[-1]
    with pytest.raises(UsageError, match="is not WAV, FLAC or Ogg: convert"):
        sources.find_recordings([tmp_path / "tv/b.m4a"], None, [])


def test_one_table_marks_several_recordings(tmp_path):
    table = "file,start,end\nx\\1.wav,1,2\ny/1,3,4\n2.wav,5,6\ngone.wav,7,8\n"
    _tree(tmp_path, dict.fromkeys(("x/1.wav", "y/1.wav", "y/2.wav"), "") | {"all.csv": table})
    events, remarks = tmp_path / "all.csv", list[str]()
    found = sources.find_recordings([tmp_path], events, remarks)
    assert [[mark.start for mark in each.marks] for each in found] == [[1], [3], [5]]
    assert "1 events are for other recordings, such as 'gone.wav'" in remarks[0]
    for text, said in (("1.wav,1,2", "2 recordings are called"), ("1,2", "Add a column 'file'")):
        events.write_text(text)
        with pytest.raises(UsageError, match=said):
            sources.find_recordings([tmp_path], events, [])


def test_a_recording_does_not_get_the_events_of_its_namesake_in_another_folder(tmp_path):
    table = "file,start\nset/train/1.wav,1\nset/test/1.wav,2\n1.wav,3\nold/2.wav,4\n"
    names = ("test/1.wav", "test/2.wav", "copy/1.wav")
    _tree(tmp_path, dict.fromkeys(names, "") | {"all.csv": table})
    events, remarks = tmp_path / "all.csv", list[str]()
    found = sources.find_recordings([tmp_path / "test"], events, remarks)
    assert [[mark.start for mark in each.marks] for each in found] == [[2, 3], [4]]
    assert "such as 'set/train/1.wav'" in remarks[0]
    with pytest.raises(UsageError, match=r"has events for 1\.wav in 2 folders"):
        sources.find_recordings([tmp_path / "copy"], events, [])


@pytest.mark.parametrize(
    ("table", "labels"),
    [
        ("label,start,end\nyes,1,2\nno,4,5\nTotal,5,7\n", ["yes", "no"]),
        ("start;end;label\n1,5;2;yes\n4;5;no\n5,5;7;Summe\n", ["yes", "no"]),
        ("start,duration,label\n1,1,yes\n4,1,no\nTotal,2,\n", ["yes", "no"]),
        ("label,start,duration\nyes,1,1\nno,4,1\nGrand total,,2\n", ["yes", "no"]),
        ("label,start,end\nyes,1,2\nno,4,5\ntotal,9,10\n", ["yes", "no", "total"]),
    ],
)
def test_row_of_totals_is_no_event_but_a_spoken_total_is(table, labels):
    notes = FileNotes()
    assert [each.label for each in read_events(table.encode(), "e.csv", notes)] == labels
    told = ("e.csv: its last line, 4, is a total and was not read",)
    assert notes.summarise() == (told if len(labels) == 2 else ())
