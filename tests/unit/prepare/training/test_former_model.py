"""A retrained model is compared with the former one on recordings that neither has learnt from."""

from __future__ import annotations

import base64
from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import make_request, make_takes, make_windows
from tinymlaas.client.reports.training import hide_detail_lines, list_training_facts
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training, TrainingGoal
from tinymlaas.prepare.training import fingerprints
from tinymlaas.prepare.training.former_model import FormerModel, append_former_model
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set
from tinymlaas.prepare.training.sandboxed import train_in_process
from tinymlaas.scheduler.rules.training import list_shortfalls

LINEAR = {"window": 32, "axes": 1, "outputs": 2, "family": "linear"}


def train(recordings, former=None, changes=None, **settings):
    request = make_request(recordings)
    packed = pack_data_set(request.data)
    if former is not None:
        report = former.facts.report
        settings["design"] = report.design
        model = FormerModel(
            encoded_file=base64.b64encode(former.model).decode(),
            classes=report.classes,
            detector=report.stream and report.stream.detector,
            trained_on=report.trained_on,
            accepts_worse=False,
        )
        packed = append_former_model(packed, model.model_copy(update=changes))
    goal = TrainingGoal(asked=Training(effort=0.1, **settings), target=request.target)
    return train_in_process(packed, goal)


def make_levels(count, seed, **fields):
    """Return windows of noise whose mean is a little higher in class 1."""
    random = np.random.default_rng(seed)
    return [
        replace(window, readings=np.float32(random.normal(0.5 * (index % 2), 1, (32, 1))))
        for index, window in enumerate(make_windows(count, **fields))
    ]


@pytest.fixture(scope="module")
def first():
    return train(make_levels(400, seed=0), design=LINEAR)


def test_only_recordings_that_are_new_to_the_former_model_count(first):
    recordings = make_levels(400, seed=0) + make_levels(48, seed=1)
    again = train(recordings, first)
    report = again.facts.report
    assert report.comparison.basis == "48 held-out windows that are new to both"
    assert report.comparison.may_favour_former  # its recordings were kept from the tested models
    assert not list_shortfalls(report, None)
    # An audit finds the module by the digest of its recordings alone.
    assert again.facts.recordings == sha256(pack_data_set(make_request(recordings).data))
    assert train(make_levels(400, seed=0), first).facts.report.comparison is None


@pytest.mark.parametrize(
    ("changes", "has_test", "code"),
    [
        ({}, False, "worse-than-former"),
        ({"accepts_worse": True}, False, "worse-accepted"),
        ({"trained_on": ""}, False, "maybe-worse-than-former"),
        ({"trained_on": ""}, True, "worse-than-former"),
    ],
)
def test_a_model_from_poor_recordings_is_worse(first, changes, has_test, code):
    # Each person has another marker in the windows of class 1, whose mean is zero. The former model
    # goes by the level, and the new one is misled by the markers.
    random = np.random.default_rng(0)
    recordings = make_levels(240, seed=2)
    markers = random.normal(0, 1, (8, 32, 1))
    for index, recording in enumerate(recordings):
        marker = markers[index // 30]
        recording.readings[:] += np.float32((index % 2) * 1.5 * (marker - marker.mean()))
    if has_test:
        recordings[60:] = (replace(recording, split="test") for recording in recordings[60:])
    report = train(recordings, first, changes).facts.report
    assert report.comparison.to_message().code == code
    is_rejected = "worse-than-former" in [reason.code for reason in list_shortfalls(report, None)]
    assert is_rejected == (code == "worse-than-former")


def test_a_large_loss_on_new_recordings_stops_although_old_ones_were_given(first):
    # The former model is right on the new recordings, but most old ones now have the other label.
    old = make_levels(400, seed=0)
    mislabelled = [
        replace(take, readings=old[index ^ 1].readings) for index, take in enumerate(old)
    ]
    report = train(mislabelled + make_levels(80, seed=1), first).facts.report
    assert report.comparison.basis == "80 held-out windows that are new to both"
    assert "worse-than-former" in [reason.code for reason in list_shortfalls(report, None)]


def test_classes_are_matched_by_their_names(first):
    swapped = {"classes": first.facts.report.classes[::-1]}
    plain, crossed = (
        train(make_levels(100, seed=3), first, changes).facts.report.comparison.figures
        for changes in ({}, swapped)
    )
    shares = [float(text.split("was ")[1].split("%")[0]) for text in (plain, crossed)]
    assert shares[0] > 75
    assert sum(shares) == 100


@pytest.mark.slow
def test_a_stream_states_its_delay_and_pause_and_is_compared_by_events():
    takes = make_takes(["background", "up", "down"])
    former = train(takes[:48], stream=True)
    stream = former.facts.report.stream
    facts = dict(hide_detail_lines(list_training_facts(former.facts.report), former.facts.report))
    assert 0.6 < stream.delay < 2.6  # the burst begins 0.6 s into a take of 1.6 s
    assert f"{stream.delay:.3g} s after an event's start" in facts["delay"]
    assert facts["pause"].startswith(f"{stream.detector.pause * stream.hop / 50:.3g} s after")

    deaf = {"detector": stream.detector.model_copy(update={"threshold": 2.0})}
    comparison = train(takes, former, deaf, stream=stream.hop).facts.report.comparison
    assert comparison.basis == "16 held-out events that are new to both"  # the latest quarter
    assert "missed, and 16 before" in comparison.figures
    assert not comparison.is_worse


def test_fingerprints_know_a_log_that_has_grown_and_nothing_of_a_table(monkeypatch):
    data = make_request(make_windows(40, steps=300)).data
    is_new = fingerprints.make_novelty_test(fingerprints.encode_fingerprints(data))
    log = data.recordings[0]
    assert not is_new(replace(log, readings=np.concatenate([log.readings, log.readings])))
    assert is_new(replace(log, readings=log.readings[::-1]))
    assert fingerprints.encode_fingerprints(replace(data, is_table=True)) == ""

    monkeypatch.setattr(fingerprints, "MAX_FINGERPRINTS", 20)
    is_new = fingerprints.make_novelty_test(fingerprints.encode_fingerprints(data))
    assert not any(map(is_new, data.recordings))
    assert any(map(is_new, make_windows(40, seed=1)))


def test_a_reader_of_recordings_skips_the_former_model_and_a_damaged_one_is_refused():
    request = make_request(make_windows())
    former = FormerModel(
        encoded_file="", classes=(), detector=None, trained_on="", accepts_worse=False
    )
    file = append_former_model(pack_data_set(request.data), former)
    assert len(unpack_data_set(file).recordings) == 48
    with pytest.raises(UsageError, match="former model is damaged"):
        train_in_process(file[:-9], TrainingGoal(asked=Training(), target=request.target))
