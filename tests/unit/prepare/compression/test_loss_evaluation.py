"""The loss of a compression, and how sure the verdict on it is."""

import numpy as np
import pytest

from tinymlaas.contract.models.evaluation import Criteria, MetricLimit
from tinymlaas.contract.module.compression import Measure
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.prepare.compression import judging


def checking_of(want, **context):
    return judging.HeldOutSet(True, np.arange(len(want)), [want], Context(["y"], **context))


def drawn(measure, random, count=200):
    """Return a loss on samples whose true loss is 0.03."""
    if measure is Measure.ERROR:
        want = np.linspace(1, 2, count)[:, None]
        got, labels = want + random.normal(0, 0.03, want.shape), None
    else:
        shares = [0.05, 0.02, 0.93] if measure is Measure.ACCURACY else [0.02, 0.01, 0.97]
        case, labels = random.choice(3, count, p=shares), np.zeros(count, int)
        want, got = (np.eye(2)[(case == wrong).astype(int)] for wrong in (1, 0))
    labels = labels if measure is Measure.ACCURACY else None
    found = judging.measure_loss(checking_of(want, labels=labels), [[each] for each in got])
    assert found.measure is measure
    return found


@pytest.mark.parametrize("measure", Measure)
def test_confidence_interval_covers_the_true_loss_95_percent_of_the_time(measure):
    random = np.random.default_rng(0)
    losses = [drawn(measure, random) for _ in range(400)]
    assert 0.92 <= np.mean([each.low <= 0.03 <= each.high for each in losses]) <= 0.98
    assert np.mean([each.value for each in losses]) == pytest.approx(0.03, abs=0.002)


def test_few_samples_and_an_interval_beyond_the_limit_are_remarked_on():
    random = np.random.default_rng(0)
    few, many = (drawn(Measure.ACCURACY, random, count) for count in (50, 20_000))
    assert "only 50 samples" in judging.sample_size_warnings(few, None)[0]
    assert not any("samples c" in each for each in judging.sample_size_warnings(many, 0.05))
    assert "cannot rule out" in judging.sample_size_warnings(many, (many.value + many.high) / 2)[0]


def test_one_note_says_how_many_samples_are_needed():
    few = drawn(Measure.ERROR, np.random.default_rng(0), 50)
    (note,) = judging.sample_size_warnings(few, (few.value + few.high) / 2)
    # Half the width needs between two and four times as many: part of it shrinks with the root.
    assert 2 * 50 <= int(note.removesuffix(" samples are needed to be sure").split()[-1]) <= 4 * 50


def test_a_loss_within_the_limit_is_not_acceptable_if_a_rare_class_is_lost():
    labels = (np.arange(5000) < 40).astype(int)
    checking = checking_of(np.eye(2)[labels], labels=labels, classes=("fine", "fault"))
    blind = judging.measure_loss(checking, np.eye(2)[np.zeros((5000, 1), int)])
    assert (blind.value, blind.accuracy) == pytest.approx((0.008, 0.992))
    assert (
        "recall of class 'fault' falls from 100% to 0%"
        in judging.check_losses(blind, 0.01).broken[0]
    )
    assert not judging.is_acceptable(blind, 0.01, Criteria())
    assert not judging.is_acceptable(blind, None, Criteria())
    assert judging.is_acceptable(blind, None, Criteria(accept_loss=True))
    limit = MetricLimit(name="recall", part="fault", bound=0.5)
    assert not judging.is_acceptable(blind, None, Criteria(accept_loss=True, limits=(limit,)))
    assert judging.is_acceptable(checking.original_loss, 0.01, Criteria(limits=(limit,)))


def test_overlapping_windows_do_not_narrow_the_confidence_interval():
    want, got = np.random.default_rng(0).normal(size=(2, 400, 1))
    apart, ninefold = checking_of(want), checking_of(want.repeat(9, 0), overlap=9)
    one, other = (
        judging.measure_loss(apart, got[:, None]),
        judging.measure_loss(ninefold, got.repeat(9, 0)[:, None]),
    )
    assert 0.9 < (other.high - other.low) / (one.high - one.low) < 2
