"""A new detector is worse only on evidence: in its misses, its false alarms or its delay."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.data.evaluate.event_verdict import judge_events
from tinymlaas.data.evaluate.events import EventResults, HitMatcher, LabelledClip, LabelledEvent
from tinymlaas.data.evaluate.hits import SmoothedScores, StreamScores


def make_results(missed=(), alarms=0, delay=0.5, count=400):
    """The last 12 events are of a rare class."""
    delays = np.full(count, delay)
    delays[list(missed)] = np.nan
    return EventResults(["tap"] * (count - 12) + ["fall"] * 12, delays, ["tap"] * alarms)


@pytest.mark.parametrize(
    ("former", "new", "fault"),
    [
        ({}, {"missed": range(3), "alarms": 3, "delay": 1.2}, ""),
        ({"missed": range(20)}, {"missed": range(20, 42)}, ""),
        ({"alarms": 80}, {"missed": range(25)}, ""),
        ({"missed": range(80)}, {"alarms": 25}, ""),
        ({}, {"missed": range(25)}, "it misses more events"),
        ({"alarms": 2}, {"alarms": 20}, "it has more false alarms"),
        ({"missed": range(30)}, {"missed": range(390, 400)}, "it misses more of 'fall'"),
        ({}, {"delay": 1.8}, "its hits come much later"),
    ],
)
def test_only_a_clear_loss_is_worse(former, new, fault):
    assert judge_events(make_results(**former), make_results(**new)).worse == fault


def test_equally_good_detectors_are_rarely_called_worse():
    random = np.random.default_rng(0)

    def draw():
        return make_results(np.flatnonzero(random.random(80) < 0.1), random.poisson(4), count=80)

    assert sum(bool(judge_events(draw(), draw()).worse) for _ in range(100)) <= 3


def test_a_repeated_hit_is_no_false_alarm_and_one_of_another_class_is():
    values = np.zeros((40, 3), np.float32)
    values[[3, 5, 30], 1] = values[7, 2] = 1
    scores = StreamScores(values, np.array([0]))
    clip = LabelledClip("log", 40.0, [LabelledEvent(2.0, 8.0, 1), LabelledEvent(15.0, 18.0, 2)])
    matcher = HitMatcher([clip], scores, 1.0, 1.0, classes=("idle", "up", "down"))
    smoothed = SmoothedScores(scores, 1, [0])
    results = matcher.list_results(smoothed, matcher.match_hits(smoothed, smoothed.find_hits(1, 0)))
    assert (results.classes, results.alarm_classes) == (["up", "down"], ["down", "up"])
    np.testing.assert_array_equal(results.delays, [2.0, np.nan])
