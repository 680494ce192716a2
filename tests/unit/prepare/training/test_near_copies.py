"""A take and its augmented copies are never on both sides of a test; real repeats are no copies."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter1d

from tests.unit.prepare.training.example_reports import make_report
from tests.unit.prepare.training.recordings import make_recording, make_request
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.training_sets.copies import ignore_split
from tinymlaas.prepare.training import near_copies
from tinymlaas.prepare.training.data_checks import split_into_folds, split_recordings
from tinymlaas.prepare.training.known_groups import hold_out_latest
from tinymlaas.prepare.training.streams.recordings import split_for_stream
from tinymlaas.prepare.training.verdict import add_verdict


def make_signal(random, length=120, axes=3, smoothness=2.0):
    """Return a random curve with a sensor's noise."""
    curve = gaussian_filter1d(random.normal(size=(length, axes)), smoothness, axis=0)
    return curve / curve.std() + random.normal(0, 0.05, curve.shape)


def augment(signal, random):
    start = random.integers(len(signal) // 5)
    noise = random.normal(0, random.uniform(0.005, 0.05), signal.shape)
    offsets = random.normal(size=signal.shape[1])
    return (random.uniform(0.8, 1.25) * signal + offsets + noise)[start:]


def make_families(random, count=24, copies=3, place=lambda take, copy: {}, **shape):
    """Return takes named ``FAMILY/COPY``, the copies far from their originals."""
    originals = [make_signal(random, **shape) for _ in range(count)]
    return [
        make_recording(
            augment(signal, random) if copy else signal,
            take % 2,
            f"{take}/{copy}",
            **{"group": f"{take}/{copy}"} | place(take, copy),
        )
        for copy in range(copies + 1)
        for take, signal in enumerate(originals)
    ]


def list_families(data):
    return {take.file.partition("/")[0] for take in data.recordings}


def list_copy_notes(parts):
    return [note.code for note in parts.notes if "near cop" in note]


PLACES = {
    "files": lambda take, copy: {},
    "people": lambda take, copy: {"group": f"person{(take // 2 + copy) % 6}"},
    "prefixes": lambda take, copy: {"group": f"aug{copy}"},
    "one person": lambda take, copy: {"group": "anna"},
}


@pytest.mark.parametrize("seed", range(16))
def test_no_family_is_on_both_sides(seed):
    random = np.random.default_rng(seed)
    shape = {"length": random.choice([80, 200, 3000]), "axes": random.choice([1, 3, 6])}
    shape["smoothness"] = random.choice([0.1, 2, 6])
    takes = make_families(random, place=[*PLACES.values()][seed % len(PLACES)], **shape)
    parts = split_recordings(make_request(takes, seed=seed))
    everything, folds = split_into_folds(parts, seed)
    for split in (parts, *folds):
        assert list_families(split.training).isdisjoint(list_families(split.test))
    assert sum(len(fold.test.recordings) for fold in folds) == len(takes)
    assert len(everything.training.recordings) == len(takes)
    assert list_copy_notes(parts) == [Code.NEAR_COPIES_GROUPED.code]


@pytest.mark.parametrize("noise", [0.01, 0.05, 0.3])
@pytest.mark.parametrize("axes", [1, 3])
def test_repeats_of_one_gesture_are_no_copies_however_alike(noise, axes):
    random = np.random.default_rng(0)
    gesture = np.sin(np.arange(150)[:, None] / 9 + random.uniform(0, 7, axes))
    repeats = [random.normal(random.uniform(0.8, 1.2) * gesture, noise) for _ in range(60)]
    assert near_copies.find_copy_families(repeats) == [*range(len(repeats))]


def test_silence_steps_ramps_tones_and_overlapping_windows_are_no_copies():
    random = np.random.default_rng(0)
    steps = np.arange(100)[:, None]
    log = make_signal(random, 300, 1)
    signals = [np.full((100, 1), level) for level in (0, 0, 1, 2)]
    signals += [gain * (steps > 50) for gain in (1, 2)]
    signals += [steps + start for start in (0, 100, 5000)]
    signals += [np.sin(0.3 * steps + phase) for phase in random.uniform(0, 7, 40)]
    signals += [log[start : start + 100] for start in range(0, 200, 10)]
    signals += [log[:5], log[:20]]
    assert near_copies.find_copy_families(signals) == [*range(len(signals))]


def test_copies_of_the_users_test_are_left_out_of_training():
    def place(take, copy):
        return {"split": "test" if take < 6 and not copy else "train"}

    parts = split_recordings(make_request(make_families(np.random.default_rng(0), place=place)))
    assert list_families(parts.training).isdisjoint(list_families(parts.test))
    assert (len(parts.training.recordings), len(parts.test.recordings)) == (18 * 4, 6)
    assert list_copy_notes(parts) == [Code.NEAR_COPIES_LEFT_OUT.code]


@pytest.mark.parametrize(
    ("layout", "way_on"),
    [
        (
            {"place": lambda take, copy: {"split": "test" if copy == 1 else "train"}},
            "--ignore-split",
        ),
        ({"count": 2, "copies": 12}, "--untested"),
    ],
    ids=["every family is in the test", "each class is one family"],
)
def test_copies_that_cannot_be_kept_apart_stop_a_training(layout, way_on):
    request = make_request(make_families(np.random.default_rng(0), **layout))
    with pytest.raises(UsageError, match=f"near copies .* add {way_on}"):
        split_recordings(request)
    with pytest.raises(UsageError, match=way_on):
        split_for_stream(replace(request, stream="auto"))


@pytest.mark.parametrize(
    ("rows", "copied", "leaks"), [(40, 9, True), (40, 2, False), (200, 9, False)]
)
def test_a_test_split_of_copied_rows_stops_a_training_unless_they_can_be_dropped(
    rows, copied, leaks
):
    values = np.random.default_rng(0).random((rows + 10, 1, 2))
    values[-copied:] = values[:copied]
    table = [
        make_recording(
            row, index % 2, "rows", is_window=True, split="train" if index < rows else "test"
        )
        for index, row in enumerate(values)
    ]
    request = make_request(table)
    request = replace(request, data=replace(request.data, is_table=True))
    with pytest.raises(UsageError, match="--ignore-split") if leaks else nullcontext():
        split_recordings(request)
    assert len(ignore_split(request.data).recordings) == rows + 10 - copied


@pytest.mark.parametrize("has_test", [False, True])
def test_one_waveform_with_new_noise_is_only_a_doubt(has_test):
    random = np.random.default_rng(0)
    takes = []
    for number in range(24):
        readings = random.normal(0, 0.01, (150, 2))
        readings[50:100] += np.sin(np.arange(50) ** 2 / (40 + 20 * (number % 2)))[:, None]
        split = "test" if has_test and number >= 18 else ""
        takes.append(make_recording(readings, number % 2, f"{number}", split=split))
    notes = split_recordings(make_request(takes)).notes
    assert "so alike that they may be copies" in add_verdict(make_report(None), notes).doubt


def test_a_detector_of_events_is_not_tested_on_copies():
    takes = make_families(np.random.default_rng(0))
    for training, test in split_for_stream(make_request(takes, stream="auto")).folds:
        assert list_families(training).isdisjoint(list_families(test))


def test_known_people_are_not_tested_on_copies():
    random = np.random.default_rng(0)
    takes = make_families(random, place=PLACES["one person"])
    takes += [replace(takes[0], file="new/0", readings=make_signal(random))]
    _, latest = hold_out_latest(make_request(takes).data)
    assert list_families(latest) == {"new"}


def test_the_comparisons_grow_with_the_takes_and_not_with_their_pairs(monkeypatch):
    random = np.random.default_rng(0)
    gesture = make_signal(random, 60)
    comparisons = []
    monkeypatch.setattr(near_copies, "_is_near_copy", lambda *pair, **_: comparisons.append(pair))
    near_copies.find_copy_families([random.normal(gesture, 0.1) for _ in range(1000)])
    assert 0 < len(comparisons) <= 3 * 1000
