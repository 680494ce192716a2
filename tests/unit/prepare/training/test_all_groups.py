"""Naming groups costs no data, and gives figures for known and for new ones."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import (
    list_readings,
    make_recording,
    make_request,
    make_takes,
    make_windows,
)
from tests.unit.prepare.training.trained_files import run_file
from tinymlaas.contract.module.training_report import EventCounts, StreamReport
from tinymlaas.prepare.training import model_search
from tinymlaas.prepare.training.known_groups import hold_out_latest
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.streams.judging import has_learnt
from tinymlaas.prepare.training.streams.recordings import split_for_stream
from tinymlaas.prepare.training.train_and_test import train_model

LINEAR = Design(window=40, axes=1, outputs=2, family="linear")


@pytest.mark.parametrize("has_test", [False, True])
def test_the_delivered_model_knows_everyone_but_the_users_test(has_test, monkeypatch):
    """Each person shows the class in a reading of their own, so nothing carries over."""
    monkeypatch.setattr(model_search, "list_designs", lambda *_: [LINEAR])
    people, labels = np.arange(400) // 10, np.arange(400) % 2
    x = np.random.default_rng(0).normal(0, 0.05, (400, 40, 1)).astype("f4")
    x[range(400), people, 0] += 2 * labels - 1
    splits = np.where(has_test & (people >= 30), "test", "")
    windows = [
        make_recording(each, label, "x", group=f"p{person}", is_window=True, split=split)
        for each, label, person, split in zip(x, labels, people, splits, strict=True)
    ]
    result = train_model(make_request(windows))
    report = result.report
    assert (run_file(result, x).argmax(axis=1) == labels).all() != has_test
    assert (report.retrained, report.training_groups) == ((False, 30) if has_test else (True, 40))
    assert report.accuracy.value < 0.9
    assert has_test or report.known_groups.value == 1


def test_the_end_of_a_persons_only_log_tests_known_people():
    data = make_request(make_windows(16, steps=100, is_window=False)).data
    earlier, latest = hold_out_latest(data, 20)
    for whole, start, end in zip(*(x.recordings for x in (data, earlier, latest)), strict=True):
        assert np.array_equal(whole.readings, np.vstack([start.readings, end.readings]))
    assert not hold_out_latest(data, 21)[1].recordings


def test_a_detector_of_many_speakers_is_tested_on_some_and_learns_from_all():
    takes = [replace(x, group=f"p{at // 8}") for at, x in enumerate(make_takes(["a", "b"]))]
    request = make_request(takes, stream="auto")
    split = split_for_stream(request)
    ((training, test),) = split.folds
    assert set(training.groups).isdisjoint(test.groups)
    assert list_readings(split.training) == list_readings(request.data)


@pytest.mark.parametrize(
    ("counts", "learnt"),
    [
        ([(40, 16, 0)] * 3, True),
        ([(90, 20, 20)] * 2, False),
        ([(180, 180, 20), (20, 0, 0)], False),
        ([(180, 90, 10), (20, 0, 0)], False),
    ],
    ids=["cautious", "guessing", "always the commonest", "sometimes the commonest"],
)
def test_a_detector_is_compared_with_as_many_random_hits(counts, learnt):
    classes = [EventCounts(name="", events=n, found=k, false_alarms=f) for n, k, f in counts]
    assert has_learnt(StreamReport.model_construct(classes=classes), 1) == learnt


@pytest.mark.parametrize(("takes", "held"), [(2, 0), (4, 0), (6, 1), (10, 2)])
def test_a_detector_loses_at_most_a_fifth_of_its_takes(takes, held):
    data = make_request(make_windows(16 * takes, is_window=False)).data
    assert len(hold_out_latest(data)[1].recordings) == 16 * held
    assert len(hold_out_latest(data, min_held=1)[1].recordings) == 16 * max(held, 1)


@pytest.mark.parametrize("count", [15, 50])
def test_overlapping_windows_share_no_reading_with_the_known_test(count):
    logs = np.random.default_rng(0).permutation(4000).reshape(4, -1, 1)
    windows = [
        make_recording(log[start : start + 32], at % 2, "x", group=f"p{at // 2}", is_window=True)
        for at, log in enumerate(logs)
        for start in range(0, 8 * count, 8)
    ]
    sides = hold_out_latest(make_request(windows).data, 32)
    earlier, latest = ([each.readings for each in side.recordings] for side in sides)
    assert not np.intersect1d(earlier, latest).size
    assert len(earlier) + len(latest) == 4 * (count - 3)
