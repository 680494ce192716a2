"""What the report and `inspect` show of a user's data."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

import tinymlaas
from tests.unit.prepare.training.recordings import (
    make_recording,
    make_request,
    make_tone,
    write_table,
)
from tinymlaas.client.reports.training import list_sketch_lines
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.data.samples.training_sets.given_recordings import read_recordings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.prepare.training.previews import make_preview
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.streams.judging import DetectorPlayback, score_stream
from tinymlaas.prepare.training.streams.mistakes import find_mistakes
from tinymlaas.prepare.training.streams.splicing import make_streams
from tinymlaas.prepare.training.train_and_test import train_model


def test_classes_are_counted_and_drawn_and_a_mislabelled_take_is_named():
    random = np.random.default_rng(0)
    ramp = np.linspace(-1, 1, 12)[:, None]
    takes = [
        make_recording(random.normal(sign * ramp, 0.01), name, f"{name}{at}")
        for name, sign in (("up", 1), ("down", -1))
        for at in range(20)
    ]
    takes[7] = replace(takes[7], classes=("down",))
    design = Design(window=12, axes=1, outputs=2, family="linear")
    request = make_request(takes, design=design)
    preview = make_preview(request.data, 12, train_model(request).wrong_answers)
    assert [(x.name, x.recordings) for x in preview.classes] == [("down", 21), ("up", 19)]
    assert [(x.file, x.label, x.answer) for x in preview.mistakes] == [("up7", "down", "up")]
    for sketch in (*preview.classes[1].sketches, preview.mistakes[0].sketch):
        (line,) = list_sketch_lines(sketch)
        points = np.array([each.split(",") for each in line.split()], int)
        np.testing.assert_allclose(points, np.linspace((0, 255), (600, 0), 12), atol=9)


def find_worst_mistake(request):
    wrong = train_model(request).wrong_answers
    return make_preview(request.data, request.design.window, wrong).mistakes[0]


@pytest.mark.parametrize("regression", [None, "label"])
def test_a_mislabelled_row_is_shown_by_its_values(tmp_path, regression):
    rows = [f"{at % 2 * 9 + at / 100},{int(at % 2 or at == 26)}" for at in range(60)]
    (path := tmp_path / "gas.csv").write_text("\n".join(["volts,label", *rows, ""]))
    data = read_recordings(path, None, ReadOptions(table=True, regression=regression))
    design = Design(window=1, axes=1, outputs=1 if regression else 2, family="linear")
    worst = find_worst_mistake(replace(make_request(data.recordings, design=design), data=data))
    assert (worst.row, worst.label, round(float(worst.answer))) == ("volts 0.26", "1", 0)


def test_missed_anomaly_is_listed_as_a_mistake():
    random = np.random.default_rng(0)
    kinds = [(0, "good")] * 8 + [(1, "bad"), (0, "bad"), (1, "bad")]
    logs = [
        make_recording(make_tone(tone, 400, random), name, f"{at}")
        for at, (tone, name) in enumerate(kinds)
    ]
    design = Design(window=32, axes=1, outputs=1, family="variogram")
    worst = find_worst_mistake(make_request(logs, normal="good", design=design))
    assert (worst.file, worst.label, worst.answer) == ("9", "anomaly", "normal")


def test_a_detectors_miss_confusion_and_false_alarm_name_their_takes():
    """The model answers with the reading in the middle of its window. There are two streams."""
    names = ("background", "tap", "wave")
    planted = {30: 1, 61: 0, 122: 1}
    takes = []
    for at in range(180):
        readings = np.zeros((60, 1))
        readings[28:34] = planted.get(at, at % 3)
        takes.append(make_recording(readings, names[at % 3], f"{at}"))
    random = np.random.default_rng(0)
    streams = [*make_streams(make_request(takes).data, 20, random, rests=True, for_training=False)]
    design = Design(window=20, axes=1, outputs=3, family="stream", hop=2)
    scores = np.eye(3, dtype="f4")
    scored = [score_stream(lambda x: scores[x[:, 10, 0].astype(int)], x, design) for x in streams]
    tally = DetectorPlayback(scored, design, 20).count(HeaderDetector(threshold=0.5, pause=8))
    found = find_mistakes(streams, scored, tally, design, names)
    assert {(x.file, x.label, x.answer, x.readings.max()) for x in found} == {
        ("30", "background", "tap", 1),
        ("61", "tap", "background", 0),
        ("122", "wave", "tap", 1),
    }


def test_a_false_alarm_in_simulated_rest_blames_no_file():
    """Only the rest between two takes passes through 0.5, which the model takes for a wave."""
    names = ("background", "tap", "wave")
    step = np.repeat([[0.0], [1.0]], 30, axis=0)
    takes = [make_recording(step, names[at % 3], f"{at}") for at in range(30)]
    random = np.random.default_rng(0)
    streams = [*make_streams(make_request(takes).data, 40, random, rests=True, for_training=False)]
    design = Design(window=40, axes=1, outputs=3, family="stream", hop=2)
    scores = np.eye(3, dtype="f4")
    scored = [
        score_stream(lambda x: scores[2 * (abs(x[:, 20, 0] - 0.5) < 0.1)], each, design)
        for each in streams
    ]
    tally = DetectorPlayback(scored, design, 40).count(HeaderDetector(threshold=0.5, pause=8))
    found = find_mistakes(streams, scored, tally, design, names)
    assert [each.file for each in found if each.answer == "wave"] == ["simulated rest"]


def test_inspect_reads_tables_as_train_does(tmp_path):
    path = write_table(tmp_path, "label", lambda at: at % 2)
    found = tinymlaas.inspect_data(path, table=True, classes=["off", "on"])
    assert [(x.label, x.recordings) for x in found.parts] == [("off", 60), ("on", 60)]
    found = tinymlaas.inspect_data(path, table=True, regression="a", columns="b")
    assert (found.axes, found.classes) == (("b",), ())
    assert not any("no labels" in each for each in found.notes)
