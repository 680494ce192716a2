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
from tinymlaas.data.evaluate.sample_verdict import SampleVerdict
from tinymlaas.data.samples import Recording
from tinymlaas.prepare.training import former_test
from tinymlaas.prepare.training.former_model import FormerModel, append_former_model
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set
from tinymlaas.prepare.training.sandboxed import train_in_process
from tinymlaas.scheduler.rules.training import list_shortfalls

LINEAR = {"window": 32, "axes": 1, "outputs": 2, "family": "linear"}


def train(recordings, former=None, changes=None, **settings):
    request = make_request(recordings)
    packed = pack_data_set(replace(request.data, is_table=settings.get("table", False)))
    if former is not None:
        report = former.facts.report
        settings["design"] = report.design
        model = FormerModel(
            encoded_file=base64.b64encode(former.model).decode(),
            classes=report.classes,
            detector=report.stream and report.stream.detector,
            trained_on=report.trained_on,
            accepts_worse=False,
            trained_rows=report.trained_rows,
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


@pytest.mark.parametrize(
    ("loss", "code"), [(0.1, "maybe-worse-than-former"), (0.5, "worse-than-former")]
)
def test_a_head_start_excuses_only_a_small_loss(loss, code):
    verdict = SampleVerdict("figures", "worse", least_loss=loss)
    comparison = verdict.to_comparison("samples", accepts_worse=False, has_head_start=True)
    assert comparison.to_message().code == code


def make_rows(count, seed):
    """Return rows whose first value tells their class."""
    random = np.random.default_rng(seed)
    labels = np.arange(count) % 2
    rows = random.normal(size=(count, 1, 3)).astype("f4")
    rows[:, 0, 0] += 2 * labels
    return [
        Recording("rows.csv", row, np.int32([label]), ("a", "b"), "rows.csv", is_window=True)
        for row, label in zip(rows, labels, strict=True)
    ]


@pytest.fixture(scope="module")
def first_of_table():
    design = {"window": 1, "axes": 3, "outputs": 2, "family": "linear"}
    return train(make_rows(600, seed=0), design=design, table=True)


def test_a_grown_table_is_compared_on_its_new_rows_only(first_of_table):
    old = make_rows(600, seed=0)
    report = train(old + make_rows(90, seed=1), first_of_table, table=True).facts.report
    assert report.comparison.basis == "90 held-out rows that are new to both"
    assert not list_shortfalls(report, None)
    assert train(old, first_of_table, table=True).facts.report.comparison is None


@pytest.mark.parametrize(
    ("has_fingerprints", "loss", "code"),
    [
        (True, 0.1, "worse-than-former"),
        (False, 0.1, "maybe-worse-than-former"),
        (False, 0.3, "worse-than-former"),
    ],
)
def test_a_loss_on_a_grown_table_stops(first_of_table, monkeypatch, has_fingerprints, loss, code):
    verdict = SampleVerdict("figures", "worse", least_loss=loss)
    monkeypatch.setattr(former_test, "judge_samples", lambda *_: verdict)
    changes = {} if has_fingerprints else {"trained_rows": None}
    rows = make_rows(600, seed=0) + make_rows(90, seed=1)
    report = train(rows, first_of_table, changes, table=True).facts.report
    assert report.comparison.to_message().code == code


@pytest.mark.parametrize(
    ("is_grown", "code"), [(True, "maybe-worse-than-former"), (False, "worse-than-former")]
)
def test_a_small_loss_is_excused_if_old_rows_may_lie_among_the_new(
    first_of_table, monkeypatch, is_grown, code
):
    verdict = SampleVerdict("figures", "worse", least_loss=0.1)
    monkeypatch.setattr(former_test, "judge_samples", lambda *_: verdict)
    old = make_rows(600, seed=0) if is_grown else []
    rows = []
    for index, new_row in enumerate(make_rows(100, seed=1)):
        rows += [*old[6 * index : 6 * index + 6], new_row]
    report = train(rows, first_of_table, table=True).facts.report
    assert report.comparison.to_message().code == code


def test_a_table_whose_old_labels_were_spoilt_gives_no_weights(first_of_table):
    rows = make_rows(600, seed=0)
    for index, row in enumerate(rows):
        if row.readings[0, 1] > 0:
            rows[index] = replace(row, labels=np.int32([0]))
    report = train(rows + make_rows(300, seed=1), first_of_table, table=True).facts.report
    assert [reason.code for reason in list_shortfalls(report, None)] == ["worse-than-former"]


def test_a_reader_of_recordings_skips_the_former_model_and_a_damaged_one_is_refused():
    request = make_request(make_windows())
    former = FormerModel(
        encoded_file="", classes=(), detector=None, trained_on="", accepts_worse=False
    )
    file = append_former_model(pack_data_set(request.data), former)
    assert len(unpack_data_set(file).recordings) == 48
    with pytest.raises(UsageError, match="former model is damaged"):
        train_in_process(file[:-9], TrainingGoal(asked=Training(), target=request.target))
