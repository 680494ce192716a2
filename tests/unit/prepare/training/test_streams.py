"""The parts of `train --stream`: classes, splits, splicing, labels and counting."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import (
    list_readings,
    make_recording,
    make_request,
    make_takes,
    make_tone,
)
from tinymlaas.contract.errors import DoesNotFit, UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.data.samples.training_sets.recording_reader import Recording
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.streams.detector_search import train_detector
from tinymlaas.prepare.training.streams.examples import label_windows
from tinymlaas.prepare.training.streams.judging import DetectorPlayback, score_stream
from tinymlaas.prepare.training.streams.recordings import (
    cut_recording,
    draw_excerpts,
    split_for_stream,
)
from tinymlaas.prepare.training.streams.splicing import LabelledSignal, SplicedEvent, make_streams

DESIGN = Design(window=20, axes=1, outputs=3, family="stream", hop=1)


def make_log():
    """Return one log whose rows have the label 1 during each burst, and otherwise 0."""
    readings = np.concatenate([each.readings for each in make_takes(["tap"])])
    labels = np.isin(np.arange(len(readings)) % 80, range(30, 54)).astype(int)
    return Recording("log", readings, labels, ("0", "1"))


def splice(data):
    return list(make_streams(data, 32, np.random.default_rng(0), rests=True, for_training=False))


def test_named_and_recognised_background_classes_become_the_first_output():
    takes = make_takes(["tap", "Idle", "walk"])
    parts = split_for_stream(make_request(takes, stream="auto", background=("walk",)))
    assert parts.training.classes == ("background", "tap")
    for each in parts.training.recordings:
        assert each.labels[0] == each.file.startswith("tap")


def test_a_spliced_stream_has_each_event_once_where_its_signal_is():
    test = split_for_stream(make_request(make_takes(["a", "b"]), stream="auto")).folds[0][1]
    (stream,) = splice(test)
    assert not stream.is_recorded
    assert len(stream.events) == len(test.recordings)
    assert stream.length == 80 * len(test.recordings) + stream.simulated
    for each in stream.events:
        assert 20 <= each.active_length <= 28
        assert stream.values[each.active_start : each.active_end].std() > 0.5


def test_a_labelled_log_is_divided_between_events_and_played_as_recorded():
    parts = split_for_stream(make_request([make_log()], stream="auto"))
    streams = [stream for side in parts.folds[0] for stream in splice(side)]
    assert all(each.is_recorded for each in streams)
    assert sum(each.length for each in streams) == 32 * 80
    assert [x.active_length for each in streams for x in each.events] == [24] * 32


def test_few_takes_are_each_tested_once_and_all_trained_on():
    split = split_for_stream(make_request(make_takes(["0", "1"])[:20], stream="auto"))
    assert split.training.classes == ("background", "0", "1")
    assert len(split.training.recordings) == sum(len(x.recordings) for _, x in split.folds) == 20
    for training, test in split.folds:
        assert list_readings(training).isdisjoint(list_readings(test))


def test_a_log_that_overlaps_the_users_test_is_trained_on_without_the_overlap():
    log = replace(make_log(), split="train")
    end = replace(cut_recording(log, 16 * 80 + 30, 32 * 80), file="end", split="test")
    split = split_for_stream(make_request([log, end], stream="auto"))
    ((_, test),) = split.folds
    assert list_readings(split.training).isdisjoint(list_readings(test))


@pytest.mark.parametrize("people", [2, 3])
def test_no_person_is_on_both_sides(people):
    log = make_log()
    noises = np.random.default_rng(0).normal(0, 0.1, (people, *log.readings.shape))  # or copies
    logs = [
        replace(log, readings=log.readings + noise + at, group=f"p{at}")
        for at, noise in enumerate(noises)
    ]
    folds = split_for_stream(make_request(logs, stream="auto")).folds
    assert len(folds) == people
    for sides in folds:
        training, test = ({round(x.readings.mean()) for x in side.recordings} for side in sides)
        assert training.isdisjoint(test)


def test_a_take_with_pauses_has_several_events_and_a_steady_one_has_one():
    taps = make_recording(make_log().readings, "tap", "taps")
    random = np.random.default_rng(0)
    walks = [make_recording(make_tone(1, 900, random, 2), "walk", f"{at}") for at in range(5)]
    split = split_for_stream(make_request([taps, *walks], stream="auto"))
    labels = [event.label for each in splice(split.training) for event in each.events]
    assert np.bincount(labels).tolist() == [0, 32, 5]
    assert not split.has_background


@pytest.mark.parametrize("seed", range(4))
def test_excerpts_of_a_long_log_keep_the_limit_whole_events_and_a_rare_class(seed):
    time = np.arange(100_000)
    labels = np.isin(time % 80, range(30, 54)).astype(int)
    labels[80_030:80_054] = 2
    data = make_request([Recording("log", time[:, None], labels, ("0", "1", "2"))]).data
    assert draw_excerpts(data, 100_000, 32, seed) is data
    streams = splice(draw_excerpts(data, 5000, 32, seed))
    assert 4800 < sum(each.length for each in streams) <= 5000
    assert {(x.label, x.active_length) for each in streams for x in each.events} == {
        (1, 24),
        (2, 24),
    }


def test_only_windows_with_the_whole_event_get_its_class():
    stream = LabelledSignal(
        np.zeros((120, 1)), [SplicedEvent(2, 40, 70, 50, 60)], 80, 20, True, 0, ["ann"]
    )
    labels = label_windows(stream, DESIGN)
    assert np.flatnonzero(labels == 2).tolist() == list(range(40, 51))
    assert labels[[35, 36, 54, 55]].tolist() == [0, 4, 4, 0]


def test_a_second_hit_is_a_false_alarm_unless_the_event_outlasts_the_window():
    answers = np.zeros((440, 1), int)
    answers[[55, 65, 350]] = 1
    answers[[210, 240]] = 2
    spans = ((1, 50, 60), (1, 120, 130), (2, 200, 280))
    events = [SplicedEvent(label, start, end, start, end) for label, start, end in spans]
    stream = LabelledSignal(answers, events, 400, 20, False, 100, ["ann"] * 3)
    scored = score_stream(lambda x: np.eye(3, dtype="f4")[x[:, -1, 0]], stream, DESIGN)
    played = DetectorPlayback([scored], DESIGN, 10)
    report = played.report(HeaderDetector(threshold=0.5), ("background", "tap", "walk"))
    assert [(x.events, x.found, x.false_alarms) for x in report.classes] == [(2, 1, 2), (1, 1, 0)]
    assert report.repeats == 1
    # Of the 40 seconds, 10 are events and 10 are simulated rest.
    assert report.false_alarms_per_hour.value == pytest.approx(2 * 3600 / 20)


@pytest.mark.parametrize(("faint_takes", "threshold_is_lowered"), [(1, False), (8, True)])
def test_only_several_faint_takes_lower_the_threshold(faint_takes, threshold_is_lowered):
    events = [SplicedEvent(1, at, at + 10, at, at + 10) for at in range(40, 840, 40)]
    scores = np.zeros((900, 3), "f4")
    for number, event in enumerate(events):
        scores[event.start : event.end, 1] = 0.65 if number < faint_takes else 1
    scores[:, 0] = 1 - scores[:, 1]
    stream = LabelledSignal(scores, events, 860, 20, False, 0, ["ann"] * len(events))
    scored = score_stream(lambda x: x[:, -1], stream, DESIGN)
    played = DetectorPlayback([scored] * 5, DESIGN, 10)
    assert played.count_with_best_settings().cost == 0
    detector = played.choose_detector(plays=5)
    assert detector.threshold < 0.65 if threshold_is_lowered else detector.threshold == 0.8


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"rate": None}, "give --rate"),
        ({"normal": "a"}, "For anomalies"),
        ({"background": ("c",)}, "no class 'c'"),
        ({"background": ("a", "b")}, "all classes are background"),
        ({"stream": 70}, "would skip events"),
        ({"window": 8}, "--window is 16 to"),
        ({"design": DESIGN}, "train a new module"),
    ],
)
def test_an_impossible_request_says_what_to_change(fields, message):
    with pytest.raises(UsageError, match=message):
        train_detector(make_request(make_takes(["a", "b"]), **{"stream": "auto"} | fields))


@pytest.mark.slow
def test_a_detector_must_keep_up_with_its_sensor():
    with pytest.raises(DoesNotFit, match=r"cycles of 200\. Raise"):
        train_detector(make_request([make_log()], stream=2, max_cycles_per_second=5000))


@pytest.mark.slow
def test_validation_and_test_play_a_limited_number_of_hops(monkeypatch):
    hops = []

    def count_hops_and_play(streams, design, rate):
        hops.append(sum(each.length - each.simulated for each in streams))
        return DetectorPlayback(streams, design, rate)

    monkeypatch.setattr(
        "tinymlaas.prepare.training.streams.detector_search.DetectorPlayback", count_hops_and_play
    )
    monkeypatch.setattr("tinymlaas.prepare.training.streams.detector_search._MAX_PLAYED_HOPS", 400)
    log = replace(make_log(), split="train")
    logs = [replace(log, readings=log.readings * (1 + at / 9), file=f"{at}") for at in range(4)]
    logs[0] = replace(logs[0], readings=log.readings[:, ::-1], split="test")
    report = train_detector(make_request(logs, stream=1, effort=0.1)).report
    assert max(hops) <= 400
    assert report.stream.recorded_seconds == hops[-1] / 50


@pytest.mark.slow
def test_shuffled_labels_learn_nothing():
    takes = make_takes(["a", "b"], shuffled=True)
    assert not train_detector(make_request(takes, stream=4, effort=0.1)).report.learnt


@pytest.mark.slow
def test_one_class_without_background_gives_a_detector_and_says_what_to_record():
    dead_axis = np.float32([1, 0])
    takes = [replace(x, readings=x.readings * dead_axis) for x in make_takes(["tap"])]
    result = train_detector(make_request(takes, stream=2, effort=0.3))
    assert result.report.learnt
    assert (result.report.folds, result.report.stream.classes[0].events) == (4, 32)
    assert result.report.stream.false_alarms_per_hour is None
    assert "no-background" in [note.code for note in result.notes]
