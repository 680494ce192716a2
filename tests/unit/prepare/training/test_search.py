"""The search, on generated recordings. Its files are run here by LiteRT and onnxruntime."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import chi2

import tinymlaas
from tests.unit.prepare.training.recordings import (
    make_recording,
    make_request,
    make_tone,
    make_windows,
)
from tests.unit.prepare.training.trained_files import run_file
from tinymlaas.contract.errors import DoesNotFit
from tinymlaas.models.graph import from_tflite
from tinymlaas.prepare.training import model_search
from tinymlaas.prepare.training.detectors import choose_limit
from tinymlaas.prepare.training.model_files import TrainedModelFile
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.train_and_test import train_model

SPECTRUM = {"kind": "motion", "sample_rate": 50, "axes": 2, "window": 32, "fft": 16}
SPECTRUM["resolution"] = [0.5, 1e-7]


def in_odd_units(windows):
    return [
        replace(x, readings=(x.readings * [300, 1e-4] + [9000, 0]).astype("f4")) for x in windows
    ]


def list_layers(result):
    operators = from_tflite.read(result.model).operators
    return [(x.name, x.options, [(t.shape, t.dtype) for t in x.inputs]) for x in operators]


@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize(
    "kind",
    [
        {"family": "linear", "features": SPECTRUM},
        {"family": "forest", "size": 8, "features": SPECTRUM},
        {"family": "filters", "size": 32, "int8": True},
        pytest.param({"family": "filters", "size": 384}, marks=pytest.mark.slow),
        pytest.param({"family": "separable", "size": 8, "int8": True}, marks=pytest.mark.slow),
        {"family": "plain", "size": 8, "int8": True},
    ],
    ids=lambda kind: kind["family"],
)
def test_each_family_classifies_new_windows_in_odd_units(kind, classes):
    design = Design(window=32, axes=2, outputs=classes, **kind)
    known, new = (
        in_odd_units(make_windows(classes=classes, axes=2, seed=seed, **fields))
        for seed, fields in enumerate(({}, {"group": "new", "split": "test"}))
    )
    known = [replace(x, group=f"half{at // 24}") for at, x in enumerate(known)]
    result = train_model(make_request(known + new, design=design))
    answers = run_file(result, np.stack([each.readings for each in new]))
    confusion = np.zeros((classes, classes), int)
    np.add.at(confusion, (np.arange(48) % classes, answers.argmax(axis=1)), 1)
    assert confusion.trace() >= 45
    assert np.array_equal(confusion, result.report.confusion)
    assert answers.sum(axis=1) == pytest.approx(1, abs=0.02)
    assert result.report.commonest_accuracy == 1 / classes


def test_the_search_keeps_a_limit_reports_progress_and_repeats_its_bytes():
    request, shares = make_request(make_windows(steps=12), max_cycles=20_000), []
    result = train_model(request, lambda what, share: shares.append(share))
    candidates = result.report.candidates
    assert {each.score is None for each in candidates} == {True, False}
    assert [each.cycles < 20_000 for each in candidates if each.chosen] == [True]
    assert all(each.too_slow for each in candidates if each.score is None)
    assert (result.report.training_windows, result.report.test_windows) == (48, 48)
    assert result.report.learnt
    assert shares == sorted(shares)
    assert len(shares) > len(candidates)
    assert train_model(replace(request, design=result.design)).model == result.model


@pytest.mark.parametrize(
    "design",
    [
        pytest.param(Design(window=12, axes=1, outputs=2, family="linear"), id="linear"),
        pytest.param(None, id="search", marks=pytest.mark.slow),
    ],
)
def test_with_shuffled_labels_nothing_is_learnt(design):
    windows = make_windows(120, steps=12)
    names = np.random.default_rng(0).permutation([each.classes[0] for each in windows])
    shuffled = [replace(x, classes=(str(name),)) for x, name in zip(windows, names, strict=True)]
    assert not train_model(make_request(shuffled, design=design, effort=0.1)).report.learnt


def test_no_fold_chooses_or_fits_its_model_on_the_people_that_test_it(monkeypatch):
    def read_person_ids(windows):
        return set(windows[:, 0, 0].tolist())

    def record_people_and_fit(design, pool, rows, effort):
        seen.update(read_person_ids(pool.x))
        return fit_linear(design, pool, rows, effort)

    def record_fold_and_run(file, windows):
        folds.append((set(seen), read_person_ids(windows)))
        seen.clear()
        return run_model(file, windows)

    def forget_final_search(what, share):
        if what.startswith("testing") and not delivered:
            delivered.update(seen)
            seen.clear()

    seen = set()
    delivered = set()
    folds = []
    fit_linear = model_search._FITS["linear"]
    run_model = TrainedModelFile.run
    design = Design(window=12, axes=1, outputs=2, family="linear")
    monkeypatch.setattr(model_search, "list_designs", lambda *_: [design])
    monkeypatch.setitem(model_search._FITS, "linear", record_people_and_fit)
    monkeypatch.setattr(TrainedModelFile, "run", record_fold_and_run)
    windows = make_windows(steps=12)
    for each in windows:  # the first reading tells whose window it is
        each.readings[0] = int(each.group.removeprefix("person"))
    train_model(make_request(windows), forget_final_search)
    assert delivered == set(range(8))
    assert folds.pop() == (delivered, delivered)  # the separate figure for known people
    assert sorted(person for _, tested in folds for person in tested) == list(range(8))
    for known, tested in folds:
        assert known == delivered - tested


@pytest.mark.slow
def test_of_designs_that_make_no_mistake_a_cheap_one_is_chosen():
    random, time, logs = np.random.default_rng(0), np.arange(400)[:, None] / 50, []
    for at, hertz in enumerate(np.repeat([2, 3.1, 0.3], 6)):
        tone = np.sin(2 * np.pi * hertz * time + 6 * random.random(3))
        logs.append(make_recording(tone + random.normal(0, 0.4, (400, 3)), at // 6, f"{at}"))
    request = make_request(logs, window=50, effort=0.3)
    candidates = train_model(request).report.candidates
    (chosen,) = (each for each in candidates if each.chosen)
    assert chosen.score == 1
    assert chosen.cycles == min(each.cycles for each in candidates if each.score == 1)


@pytest.mark.parametrize(
    ("board", "arithmetic"), [("nucleo-l4r5zi", "float"), ("arduino-mega2560", "fixed")]
)
def test_the_figures_come_from_the_features_that_the_board_computes(board, arithmetic, monkeypatch):
    seen, run = [], TrainedModelFile.run
    monkeypatch.setattr(TrainedModelFile, "run", lambda file, x: (seen.append(x), run(file, x))[1])
    design = Design(window=32, axes=2, outputs=2, family="linear", features=SPECTRUM)
    windows = make_windows(axes=2) + make_windows(8, axes=2, seed=1, group="new", split="test")
    windows = in_odd_units(windows)
    result = train_model(make_request(windows, board=board, design=design))
    wanted = tinymlaas.compute_features(SPECTRUM | {"arithmetic": arithmetic}, result.test.x)
    np.testing.assert_array_equal(seen[-1], wanted)


def test_a_kept_design_gives_the_same_layers_on_other_data():
    design = Design(window=32, axes=1, outputs=2, family="filters", size=32, int8=True)
    kept = Design.model_validate_json(design.model_dump_json())
    first = train_model(make_request(make_windows(24), design=design))
    second = train_model(make_request(make_windows(40, seed=1), design=kept))
    assert first.model != second.model
    assert list_layers(first) == list_layers(second)


def test_a_detector_of_unlabelled_logs_is_quiet_on_new_ones_and_finds_another_tone():
    random = np.random.default_rng(0)
    logs = [make_recording(make_tone(0, 900, random), None, f"{at}.csv") for at in range(8)]
    result = train_model(make_request(logs, window=24))
    normal, faulty = (np.stack([make_tone(k, 24, random) for _ in range(200)]) for k in (0, 1))
    assert (run_file(result, normal) >= result.threshold).mean() < 0.05
    assert (run_file(result, faulty) >= result.threshold).mean() > 0.95
    assert result.report.false_alarms.value < 0.05


@pytest.mark.parametrize("count", [8, 30, 1000])
@pytest.mark.parametrize("dimensions", [2, 40])
def test_the_threshold_gives_about_one_false_alarm_in_a_hundred(count, dimensions):
    samples = np.random.default_rng(0).chisquare(dimensions, (200, count))
    assert 0.005 < chi2.sf([choose_limit(each) for each in samples], dimensions).mean() < 0.015


def test_a_note_says_when_new_normal_windows_raise_more_alarms():
    known = make_windows(classes=1)
    louder = make_windows(classes=1, seed=1, group="new", split="test")
    # From half of the windows on, the job stops instead.
    louder[::3] = [replace(x, readings=3 * x.readings) for x in louder[::3]]
    design = Design(window=32, axes=1, outputs=1, family="variogram")
    (note,) = train_model(make_request(known + louder, design=design)).notes
    assert re.search(r"alarm for 3\d\.\d% of new normal windows", note)


def test_a_note_counts_the_anomalies_that_are_too_short_to_test():
    random = np.random.default_rng(0)
    logs = [make_recording(make_tone(0, 200, random), "good", f"good{at}") for at in range(8)]
    logs += [make_recording(make_tone(1, size, random), "bad", f"{size}") for size in (20, 25, 90)]
    design = Design(window=32, axes=1, outputs=1, family="variogram")
    notes = train_model(make_request(logs, normal="good", design=design)).notes
    assert any("2 of 3 anomalies" in each for each in notes)


def test_a_window_that_one_class_cannot_fill_gets_a_note_and_shortens_no_other():
    random = np.random.default_rng(0)
    sizes = {"walk": 400, "tap": 20}
    logs = [
        make_recording(make_tone(0, sizes[name], random), name, f"{at}")
        for at, name in enumerate([*sizes] * 6)
    ]
    design = Design(window=200, axes=1, outputs=2, family="linear")
    result = train_model(make_request(logs, design=design))
    assert [note.code for note in result.notes] == ["window-not-filled"]
    walks = result.test.x[result.test.labels == result.classes.index("walk")]
    assert walks[:, -20:].std(axis=1).min() > 0.5


def test_impossible_limits_name_the_nearest_model():
    with pytest.raises(DoesNotFit, match=r"the nearest, .*, needs about [\d,]+ B of flash of 300"):
        train_model(make_request(make_windows(steps=8), max_flash_bytes=300))


@pytest.mark.slow
def test_the_window_is_long_enough_to_tell_the_classes_apart():
    """Both classes are bursts of one tone: 1.2 s on and off, or 2.4 s."""
    random, time = np.random.default_rng(0), np.arange(2400)[:, None]
    logs = [
        make_recording(
            make_tone(1, 2400, random) * (0.1 + time // (60 << at % 2) % 2), at % 2, f"{at}"
        )
        for at in range(12)
    ]
    result = train_model(make_request(logs, effort=0.2))
    assert result.design.window >= 100
    assert result.report.accuracy.value > 0.9


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "axes", "classes", "rate", "scale"),
    [
        (4, 1, 2, None, 1),
        (7, 64, 2, 1, 1e-12),
        (20, 20, 5, 1e5, 1e12),
        (5000, 2, 2, 100, 1),
        (2000, 1, 3, 8000, 0.3),
    ],
)
@pytest.mark.parametrize("normal", [None, "0"])
def test_unusual_shapes_and_units_are_learnt(steps, axes, classes, rate, scale, normal):
    windows = make_windows(30 * classes, steps, classes, axes)
    # Without a test of their own, the whole search would be repeated for each fold.
    windows += make_windows(10 * classes, steps, classes, axes, seed=1, group="new", split="test")
    dead = np.arange(axes) != 1
    scaled = [replace(x, readings=(x.readings * dead * scale).astype("f4")) for x in windows]
    asked = make_request(scaled, rate, is_audio=rate == 8000, normal=normal, effort=0.1)
    report = train_model(asked).report
    assert (report.auc or report.balanced_accuracy).value > 0.7
