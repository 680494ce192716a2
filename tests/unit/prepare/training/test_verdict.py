"""The summary begins with its verdict, advice can be pasted, and unused columns do no harm."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.unit.prepare.training.example_reports import make_report
from tests.unit.prepare.training.recordings import write_table
from tinymlaas.client.reports.training import hide_detail_lines, list_training_facts
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.parsing import read_table
from tinymlaas.data.samples.training_sets.given_recordings import read_recordings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.prepare.training.verdict import add_verdict

LOW = Interval(value=0.7, low=0.6, high=0.8)
HIGH = Interval(value=0.95, low=0.9, high=1)
LEVEL = Code.LEVEL_TELLS_CLASS(columns="'heading'", how="")


def list_facts(notes, **fields):
    report = make_report(None, accuracy=LOW, classes=("a", "b"), recalls=(HIGH, LOW), **fields)
    return dict(list_training_facts(add_verdict(report, notes)))


def test_the_figure_its_test_and_its_doubt_come_first():
    facts = list_facts([LEVEL], by_time=True)
    assert list(facts)[:4] == ["accuracy", "tested on", "unproven", "record next"]
    assert "the latest of each class" in facts["tested on"]
    assert facts["unproven"].startswith("the result may not hold on another day")
    assert "'heading' at the start and end of a recording" in facts["unproven"]


def test_every_doubt_is_shown_and_the_advice_is_for_the_gravest():
    notes = [Code.FEW_RECORDINGS(classes="'a'", wanted=5), LEVEL]
    report = add_verdict(make_report(None, accuracy=LOW, held_out="files"), notes, "removed")
    facts = hide_detail_lines(list_training_facts(report), report)
    doubts = [text for label, text in facts if label == "unproven"]
    causes = ("shared readings", "level of 'heading'", "few recordings of 'a'", "other people")
    assert all(cause in doubt for cause, doubt in zip(causes, doubts, strict=True))
    assert report.doubt == report.doubts[0]
    assert report.record_next.startswith("a test with")


def test_a_record_counts_what_was_left_out_but_does_not_name_it():
    report = make_report(None, left_out=LeftOut(files=2, classes=("anna",)))
    assert report.without_user_data().left_out == LeftOut(files=2)


def test_a_record_loses_the_groups_that_an_earlier_worker_has_named():
    doubt = "may be too good: 'anna', 'b\nob' and 2 more are in both training and test"
    assert make_report(None, doubt=doubt).without_user_data().doubt == (
        "may be too good: some groups are in both training and test"
    )


def test_the_stored_doubt_keeps_its_released_words():
    assert add_verdict(make_report(None), [LEVEL]).doubt == (
        "may not hold on another day: the level of 'heading' at both ends gives the class away"
    )


@pytest.mark.parametrize("overlap", ["kept", "removed"])
def test_an_overlap_with_the_users_test_is_the_gravest_doubt(overlap):
    assert "the test split share" in add_verdict(make_report(None), [LEVEL], overlap).doubt


@pytest.mark.parametrize(("known", "advice"), [(HIGH, "other people"), (LOW, "more of 'b'")])
def test_with_named_groups_the_advice_follows_the_figures(known, advice):
    facts = list_facts([LEVEL], known_groups=known)
    assert "unproven" not in facts
    assert facts["record next"].startswith(advice)


@pytest.mark.parametrize(("other", "is_advised"), [("wave", True), ("idle", False)])
def test_the_short_summary_advises_a_detector_if_no_class_is_background(other, is_advised):
    report = make_report(None, accuracy=LOW, classes=("tap", other))
    shown = hide_detail_lines(list_training_facts(report), report)
    assert ("use --stream" in dict(shown).get("live use", "")) == is_advised


@pytest.mark.parametrize("heading", ["Fire Alarm", "it's (on)", "$HOME alarm"])
def test_a_shell_reads_the_advised_column_as_it_is_headed(tmp_path, heading):
    with pytest.raises(UsageError) as refusal:
        read_recordings(write_table(tmp_path, heading, lambda at: at // 60), None, ReadOptions())
    advised = re.search("--label-column (.*?), or", str(refusal.value))[1]
    assert subprocess.check_output(["sh", "-c", f"printf %s {advised}"], text=True) == heading


@pytest.mark.parametrize("table", [False, True])
@pytest.mark.parametrize("heading", ["date", "remark"])
@pytest.mark.parametrize("cell", ["1 Mar 2026", "01/Mar/26", "3rd floor", "7f3a9c", "2026-W09"])
def test_an_unused_column_of_text_may_begin_with_a_digit(tmp_path, cell, heading, table):
    path = write_table(tmp_path, f"{heading},label", lambda at: f"{cell},c{at // 60}")
    data = read_recordings(path, None, ReadOptions(table=table))
    assert (data.axes, data.classes) == (("a", "b"), ("c0", "c1"))


@pytest.mark.parametrize("table", [False, True])
@pytest.mark.parametrize("unit", ["%", "V", "°C", " ug/m3", " m/s2", "deg/sec", " mm Hg"])
def test_a_column_with_units_gets_a_note_and_is_refused_only_if_named(tmp_path, unit, table):
    path = write_table(tmp_path, "c,label", lambda at: f"{at / 2:g}{unit * bool(at)},c{at // 60}")
    data = read_recordings(path, None, ReadOptions(table=table))
    assert data.axes == ("a", "b")
    assert any("'c'; to use them, write plain numbers" in each for each in data.notes)
    with pytest.raises(UsageError, match="not a number"):
        read_recordings(path, None, ReadOptions(table=table, columns=("a", "c")))


@pytest.mark.parametrize(("headings", "cells"), [("c,d", "1V,2V"), ("x,y,z", "1g,2,3")])
def test_units_in_an_axis_or_in_half_of_the_columns_are_refused(tmp_path, headings, cells):
    with pytest.raises(UsageError, match="not a number"):
        read_recordings(write_table(tmp_path, headings, lambda at: cells), None, ReadOptions())


@pytest.mark.parametrize(
    "model", [{"width": 3}, {"named": ("x", "y", "z")}, {"known_headings": ("x", "y", "z")}]
)
def test_a_model_that_finds_its_columns_ignores_one_with_units(model):
    file = ExcerptReader(Excerpt.whole(b"battery,x,y,z\n15%,1,2,3\n"))
    assert read_table(file, signal=ColumnSelection(**model)).values.tolist() == [[1, 2, 3]]
