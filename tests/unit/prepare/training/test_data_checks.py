"""How recordings are split, and what is said of them before training."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import make_recording, make_request, make_windows
from tinymlaas.contract.errors import UsageError
from tinymlaas.prepare.training.data_checks import split_into_folds, split_recordings
from tinymlaas.prepare.training.windows import (
    WindowPool,
    cut_test_windows,
    cut_training_windows,
    propose_lengths,
)

LEVEL = "level-tells-class"  # as it does with `count_readings`


def list_codes(recordings, **fields):
    return [note.code for note in split_recordings(make_request(recordings, **fields)).notes]


def count_readings(start, steps):
    """Return a signal in which no value occurs twice."""
    return np.arange(start, start + steps)[:, None]


def assert_no_reading_is_shared(request, length):
    parts = split_recordings(request)
    training = cut_training_windows(parts.training, length)
    test = cut_test_windows(parts, length)
    assert not np.isin(training.x, test.x).any()
    assert set(training.labels) == set(test.labels) == {0, 1}
    for fit, held in WindowPool(training.x, training.labels, training.groups, 0).folds:
        assert not np.isin(training.x[fit], training.x[held]).any()


@pytest.mark.parametrize("seed", range(5))
def test_whole_groups_are_held_out_with_every_class(seed):
    parts = split_recordings(make_request(make_windows(classes=3), seed=seed))
    assert not set(parts.training.groups) & set(parts.test.groups)
    assert (len(parts.test.groups), parts.notes) == (2, ())
    assert {take.class_number for take in parts.test.recordings} == {0, 1, 2}


def test_one_recording_of_each_class_is_named_and_cut_without_sharing_readings():
    logs = [make_recording(count_readings(5000 * at, 2000), at, f"{at}.csv") for at in range(2)]
    assert list_codes(logs) == ["few-recordings", "class-from-one-group", "class-per-file", LEVEL]
    assert_no_reading_is_shared(make_request(logs), 100)


def test_a_class_of_one_short_clip_is_not_said_to_be_in_training_and_test():
    clips = [make_recording(count_readings(9 * at, 8), at // 8, f"{at}.csv") for at in range(17)]
    assert list_codes(clips) == ["few-recordings", "class-not-tested", LEVEL]


def test_windows_that_the_user_cut_with_overlap_share_no_readings_across_a_split():
    starts = [(kind, 5000 * kind + 8 * at) for kind in range(2) for at in range(120)]
    windows = [make_recording(count_readings(s, 32), k, "x", is_window=True) for k, s in starts]
    assert list_codes(windows) == ["class-from-one-group", LEVEL]
    assert_no_reading_is_shared(make_request(windows), 32)


def test_windows_end_where_the_label_of_a_log_changes():
    labels = np.arange(4000) // 250 % 2
    log = replace(make_recording(count_readings(0, 4000), 0, "log"), labels=labels)
    parts = split_recordings(make_request([replace(log, classes=("a", "b"))]))
    assert propose_lengths(parts) == [50, 100, 200]
    cut = cut_training_windows(parts.training, 100)
    assert (labels[cut.x[..., 0].astype(int)] == cut.labels[:, None]).all()


def test_duplicates_across_splits_are_named_and_not_trained_on():
    training = make_windows(split="train")
    test = make_windows(seed=1, split="test", group="other")
    test += [replace(each, split="test", group="other") for each in training[:3]]
    parts = split_recordings(make_request([*training, *test, training[9]]))
    found = {note.code: note.fields["count"] for note in parts.notes}
    assert found == {"duplicates-across-splits": 3, "duplicates-left-out": 1}
    assert (len(parts.training.recordings), len(parts.test.recordings)) == (45, 51)


@pytest.mark.parametrize("split", ["train", "test"])
def test_duplicates_with_conflicting_labels_are_named(split):
    windows = make_windows(classes=3, split="train")
    mislabelled = replace(windows[2], readings=windows[0].readings, split=split)
    notes = split_recordings(make_request([*windows, mislabelled])).notes
    assert any("different labels, among '0', '2':" in note for note in notes)


def test_groups_and_classes_that_do_not_suit_the_users_split_are_named():
    recordings = make_windows(split="train") + make_windows(classes=3, seed=1, split="test")
    assert list_codes(recordings) == ["class-not-trained", "groups-across-splits"]


def test_a_detector_trains_on_no_anomaly():
    parts = split_recordings(make_request(make_windows(classes=3), normal="1"))
    assert {take.class_number for take in parts.training.recordings} == {0}
    assert sum(take.class_number for take in parts.test.recordings) == 32


@pytest.mark.parametrize(
    ("recordings", "fields", "message"),
    [
        (make_windows(2), {}, "too few different recordings"),
        (make_windows(steps=3), {}, "nothing to train on"),
        (make_windows(split="test"), {}, "nothing to train on"),
        (make_windows(axes=65), {}, "up to 64"),
        (make_windows(), {"normal": "idle"}, "must be one of"),
        ([make_recording(np.full((99, 1), np.nan), 0, "a.csv")], {}, "a.csv: holds NaN"),
    ],
)
def test_hopeless_data_is_refused_with_the_cause(recordings, fields, message):
    with pytest.raises(UsageError, match=message):
        list_codes(recordings, **fields)


def test_few_groups_are_each_tested_once_and_all_trained_on():
    whole, folds = split_into_folds(split_recordings(make_request(make_windows())), 0)
    assert len(whole.training.recordings) == 48
    tested = [{each.group for each in fold.test.recordings} for fold in folds]
    assert sorted(name for each in tested for name in each) == sorted(whole.training.groups)
    for fold, groups in zip(folds, tested, strict=True):
        assert groups.isdisjoint(fold.training.groups)


def test_the_users_test_is_never_pooled_with_the_training():
    recordings = make_windows(split="train") + make_windows(seed=1, split="test", group="new")
    assert not split_recordings(make_request(recordings)).pooled


@pytest.mark.parametrize("length", [30, 64])
def test_all_classes_have_the_same_padding(length):
    takes = [
        make_recording(count_readings(100 * at, 20 + at // 2 + 9 * (at % 2)), at % 2, f"{at}")
        for at in range(24)
    ]
    cut = cut_training_windows(make_request(takes).data, length)
    real = (np.diff(cut.x[..., 0]) != 0).sum(axis=1) + 1
    wanted = [min(each, length) for each in range(20, 32)]
    assert sorted(real[cut.labels == 0]) == sorted(real[cut.labels == 1]) == wanted


@pytest.mark.parametrize(("rate", "lengths"), [(100, [300]), (None, [32, 128, 300])])
def test_windows_fit_the_shortest_class_and_are_also_shorter_without_a_rate(rate, lengths):
    takes = [
        make_recording(count_readings(500 * at, 300 + 40 * (at % 2)), at % 2, f"{at}")
        for at in range(12)
    ]
    assert propose_lengths(split_recordings(make_request(takes, rate))) == lengths
