"""Which samples fit, choose and check."""

import numpy as np
import pytest
from sklearn.datasets import load_digits

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.runs import UNKNOWN
from tinymlaas.prepare.compression.splitting import LabelledFile, split_samples

NUMBERS = np.random.default_rng(0).permutation(400).astype(np.float32).reshape(-1, 1)


@pytest.fixture
def rng():
    return np.random.default_rng(1)


def file(x, classes=None, overlap=1):
    classes = np.zeros(len(x), int) if classes is None else classes
    return LabelledFile([x], "a.npz", classes, overlap)


def places(parts):
    return parts.fitting, parts.choosing, parts.checking


def slow_recordings(rng, count=40, length=30):
    """Return readings of a slow sensor with mixed units, and their classes."""
    classes = rng.integers(4, size=count)
    start = 2 * rng.normal(size=(4, 12))[classes] + rng.normal(size=(count, 12))
    x = start[:, None] + rng.normal(0, 0.02, (count, length, 12)).cumsum(axis=1)
    return x.reshape(-1, 12) * np.logspace(-2, 3, 12) + 1000, classes.repeat(length)


@pytest.mark.parametrize(
    "data", [None, NUMBERS, NUMBERS[::-3], NUMBERS + 350, NUMBERS + 1000], ids=lambda _: ""
)
def test_sample_splits_are_disjoint(data):
    twice = np.concatenate([NUMBERS, NUMBERS[:100]])
    parts = split_samples(file(twice), None if data is None else file(data))
    checking = (twice if data is None else data)[parts.checking]
    fitting, choosing, checking = (
        set(each.ravel()) for each in (twice[parts.fitting], twice[parts.choosing], checking)
    )
    assert not (fitting & choosing) | (fitting & checking) | (choosing & checking)
    assert len(fitting) >= 175
    assert len(checking) >= 100
    assert fitting | choosing | checking >= set(NUMBERS.ravel())


def test_duplicate_validation_samples_are_counted_once():
    parts = split_samples(file(NUMBERS), file(np.tile(NUMBERS[:30] + 1000, (10, 1))))
    assert parts.checking.tolist() == list(range(30))
    assert "270 were left out" in parts.notes[0]


def test_too_few_different_samples_are_refused():
    with pytest.raises(UsageError, match=r"a.npz: has 1 different sample; .* at least 8"):
        split_samples(file(np.ones((100, 3))), None)


@pytest.mark.parametrize("count", [60, 1000])
def test_fitting_windows_do_not_overlap_validation_windows(count):
    parts = split_samples(file(np.arange(count, dtype=np.float32)[:, None], overlap=6), None)
    seen = np.concatenate([parts.fitting, parts.choosing])
    assert np.abs(seen[:, None] - parts.checking).min() >= 6
    assert count / 4 <= len(parts.checking) <= count / 4 + 30
    assert parts.overlap == 6
    assert count < 100 or np.abs(parts.fitting[:, None] - parts.choosing).min() >= 6


def test_a_recording_too_short_to_split_is_refused():
    with pytest.raises(UsageError, match="too short"):
        split_samples(file(np.arange(20, dtype=np.float32)[:, None], overlap=10), None)


@pytest.mark.parametrize("time_first", [True, False])
def test_windows_cut_by_the_user_are_recognised_although_they_are_far_apart(time_first, rng):
    windows = np.lib.stride_tricks.sliding_window_view(rng.normal(size=(6000, 3)), 40, 0)[::10]
    parts = split_samples(file(windows.swapaxes(1, 2) if time_first else windows), None)
    seen = np.concatenate([parts.fitting, parts.choosing])
    assert np.abs(seen[:, None] - parts.checking).min() >= 4
    assert parts.overlap == pytest.approx(4, abs=0.1)
    assert len(parts.fitting) > len(windows) / 2


def test_windows_too_few_to_split_are_used_with_a_warning(rng):
    windows = np.lib.stride_tricks.sliding_window_view(rng.normal(size=100), 60)
    parts = split_samples(file(windows), None)
    assert "The loss on new recordings may be higher" in parts.notes[0]
    assert parts.overlap == 60


@pytest.mark.parametrize("known", [1, 7])
def test_recording_of_a_slow_signal_stays_in_one_split(known, rng):
    x, classes = slow_recordings(rng)
    parts = split_samples(file(x, np.where(np.arange(len(x)) % known, UNKNOWN, classes)), None)
    recordings = [set(each // 30) for each in places(parts)]
    assert sum(map(len, recordings)) == len(set.union(*recordings)) > 35
    assert all(set(classes[each]) == {0, 1, 2, 3} for each in places(parts))


def people(rng, count, classes=None):
    """Return a file of `count` people with 20 to 200 samples each, in random order."""
    groups = rng.permutation(np.arange(count).repeat(rng.integers(20, 200, count)))
    classes = rng.integers(3, size=len(groups)) if classes is None else classes[groups]
    names = [f"person {at}" for at in range(count)]
    return LabelledFile([rng.normal(size=(len(groups), 4))], "a.npz", classes, 1, groups, names)


@pytest.mark.parametrize("count", [6, 9, 40])
@pytest.mark.parametrize("seed", range(4))
def test_each_group_is_in_one_split(count, seed):
    given = people(np.random.default_rng(seed), count)
    parts = split_samples(given, None)
    groups = [set(given.groups[each]) for each in places(parts)]
    assert all(groups)
    assert sum(map(len, groups)) == len(set.union(*groups)) == count
    assert "in whole groups: 'person" in parts.notes[0]


def test_one_of_two_groups_measures_the_loss(rng):
    given = people(rng, 2)
    fitting, choosing, checking = (set(given.groups[x]) for x in places(split_samples(given, None)))
    assert fitting == choosing == {0, 1} - checking


def test_groups_of_one_class_each_give_every_split_every_class(rng):
    given = people(rng, 15, np.arange(15) % 3)
    parts = places(split_samples(given, None))
    assert all(set(given.classes[each]) == {0, 1, 2} for each in parts)
    assert sum(len(set(given.groups[each])) for each in parts) == 15


def test_only_recording_of_each_class_is_divided_with_a_warning(rng):
    given = people(rng, 3, np.arange(3))
    parts = split_samples(given, None)
    assert all(set(given.classes[each]) == {0, 1, 2} for each in places(parts))
    assert "too few groups of each class" in parts.notes[-1]


def test_groups_in_both_files_are_named(rng):
    parts = split_samples(given := people(rng, 12), people(rng, 2))
    assert "both have the groups 'person 0', 'person 1'." in parts.notes[0]
    assert not set(given.groups[parts.fitting]) & set(given.groups[parts.choosing])


@pytest.mark.parametrize("width", [1, 2, 50])
def test_file_sorted_by_class_is_not_treated_as_a_recording(width, rng):
    classes = np.arange(600) // 100
    x = 30 * rng.normal(size=(6, width))[classes] + rng.normal(size=(600, width))
    parts = split_samples(file(x, classes), None)
    assert (parts.overlap, len(parts.checking)) == (1, 150)
    assert all(set(classes[each]) == set(range(6)) for each in places(parts))


def test_images_are_not_treated_as_a_recording():
    digits = load_digits()
    for order in (slice(None), np.argsort(digits.target, kind="stable")):
        parts = split_samples(file(digits.images[order], digits.target[order]), None)
        assert parts.overlap == 1
        assert len(parts.fitting) > len(digits.target) / 2


@pytest.mark.parametrize("seed", range(8))
def test_three_samples_of_a_class_reach_all_three_splits(seed):
    random = np.random.default_rng(seed)
    classes = (random.permutation(800) < 3).astype(int)
    parts = split_samples(file(random.normal(size=(800, 4)), classes), None)
    assert [classes[each].sum() for each in places(parts)] == [1, 1, 1]
