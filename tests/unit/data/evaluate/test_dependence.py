"""An interval holds the loss on fresh samples, however the errors of its own samples go together.

Each world gives the chance that a sample is lost or won, so the true loss is known.
"""

import numpy as np
import pytest
from scipy.signal import lfilter
from scipy.stats import norm

from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.limits import check_default_limits, describe_unproven_damage
from tinymlaas.data.evaluate.meanings import Context

SAMPLES, RATE = 3000, 0.03


def independent(random):
    return random.random(SAMPLES) < RATE, None


def drifting(random, memory=0.99):
    """Errors come while a slow signal is high."""
    signal = lfilter([np.sqrt(1 - memory**2)], [1, -memory], random.normal(size=SAMPLES + 1000))
    return signal[1000:] > norm.isf(RATE), None


def people(random, count=20, shape=0.5):
    """A few people have most of the errors, and some give far more samples than others."""
    groups = np.sort(random.choice(count, SAMPLES, p=random.dirichlet(np.full(count, 4))))
    return random.random(SAMPLES) < random.beta(shape, shape / RATE - shape, count)[groups], groups


def shuffled_people(random):
    order = random.permutation(SAMPLES)
    return tuple(each[order] for each in people(random))


WORLDS = {
    "independent": independent,
    "bursts": lambda random: drifting(random, 0.9),
    "slow drift": drifting,
    "20 people": people,
    "5 people": lambda random: people(random, 5),
    "20 similar people": lambda random: people(random, shape=5),
    "people in order, not named": lambda random: (people(random)[0], None),
    "people shuffled": shuffled_people,
}


def evaluation_of(lost, groups=None, labels=None, **known):
    labels = np.arange(len(lost)) % 2 if labels is None else labels
    context = Context(["y"], labels=labels, groups=groups, **known)
    return evaluate([np.eye(2)[labels]], [np.eye(2)[labels ^ lost]], context)


def loss_of(*given, **known):
    return evaluation_of(*given, **known).metrics[0].loss


@pytest.mark.parametrize("world", WORLDS)
@pytest.mark.parametrize("count", [15, pytest.param(400, marks=pytest.mark.slow)])
def test_interval_holds_the_true_loss(world, count):
    random = np.random.default_rng(count)
    found = [loss_of(*WORLDS[world](random)) for _ in range(count)]
    held = np.mean([each.low <= RATE <= each.high for each in found])
    width = np.median([each.high - each.low for each in found])
    print(f"{world}: {held:.1%} held, {100 * width:.1f} points wide")
    # A known shortfall, which benchmarks/figures/accuracy.md states: under slow drift a sixth of
    # the files have no error, and such a file cannot be told from one of independent samples.
    least = 0.8 if world == "slow drift" else 0.9
    assert held >= (least if count > 100 else 0.7)


def test_errors_that_do_not_go_together_keep_a_narrow_interval():
    lost = np.random.default_rng(0).random(8000) < 0.0015
    alone = loss_of(lost)
    for known in ({"groups": np.arange(8000) // 360}, {"overlap": 20}):
        assert alone.high < loss_of(lost, **known).high < 0.005


def test_file_sorted_by_class_is_not_taken_for_a_recording():
    random, labels = np.random.default_rng(0), np.repeat([0, 1], 500)
    lost, order = random.random(1000) < 0.2 * labels, random.permutation(1000)
    assert loss_of(lost, labels=labels) == loss_of(lost[order], labels=labels[order])


def test_recall_of_a_rare_event_rests_on_its_episodes():
    labels = (np.arange(3000) % 1000 < 60).astype(int)
    evaluation = evaluation_of(np.arange(3000) < 60, labels=labels)
    (recall,) = (each for each in evaluation.metrics if (each.name, each.part) == ("recall", "1"))
    assert recall.module.value == pytest.approx(2 / 3)
    assert recall.module.low < 0.25 < 0.9 < recall.module.high  # two of three, not 120 of 180


@pytest.mark.parametrize(("lost", "verdict"), [(50, "healthy"), (100, "doubt"), (200, "damaged")])
def test_loss_in_one_stretch_is_doubted_and_a_gross_one_is_damage(lost, verdict):
    evaluation = evaluation_of(np.arange(3000) < lost)
    assert evaluation.metrics[0].loss.low < 0.02
    assert bool(check_default_limits(evaluation).broken) == (verdict == "damaged")
    assert bool(describe_unproven_damage(evaluation)) == (verdict != "healthy")
