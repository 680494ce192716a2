"""`check_features` names the setting by which a description differs from a library's features."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.io import wavfile

from tests.support.feature_libraries import CASES, RECORDED, signal_for, sound
from tests.support.features.descriptions import fitted
from tinymlaas import UsageError, check_features, compute_features, read_features
from tinymlaas.models.features import diagnosis
from tinymlaas.models.features.extraction import Extractor

MEL = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 128, "hop": 128}
CLIP = sound(4000)


def recorded(name: str) -> tuple[dict, np.ndarray, np.ndarray]:
    """Return the right keys of a case, its clip, and what the library itself made of that."""
    with np.load(RECORDED) as file:
        keys = read_features(CASES[name].keys).model_dump()
        return keys, signal_for(keys), file[name]


def applied(keys: dict, report) -> dict:
    changed = keys | {change.key: change.value for change in report.changes}
    return {key: value for key, value in changed.items() if value is not None}


@pytest.mark.parametrize(
    "arranged",
    [
        lambda x: x,
        lambda x: x.T[None],
        np.ravel,
        lambda x: x.reshape(-1, 3, 13).transpose(0, 2, 1),
        lambda x: x.reshape(-1, 3, 13).transpose(1, 2, 0),
    ],
)
def test_correct_feature_settings_match_in_an_order_that_the_shape_shows(arranged) -> None:
    keys, clip, theirs = recorded("librosa-deltas")
    report = check_features(keys, clip, arranged(theirs))
    assert (report.matches, report.changes, report.shape) == (True, (), theirs.shape)
    assert 0 < report.error < report.fixed_error < report.tolerance


SQUARE = MEL | {"bands": 31}


@pytest.mark.parametrize("layout", [None, "frames-first", "bands-first"])
@pytest.mark.parametrize("is_transposed", [False, True])
@pytest.mark.parametrize(("keys", "is_flat"), [(SQUARE, False), (MEL, True)])
def test_only_the_order_that_the_module_is_fed_matches(
    keys, is_flat, is_transposed, layout
) -> None:
    theirs = compute_features(keys, CLIP)
    theirs = theirs.T if is_transposed else theirs
    theirs = theirs.ravel() if is_flat else theirs
    true_layout = "bands-first" if is_transposed else "frames-first"
    keys = keys | ({"layout": layout} if layout else {})
    report = check_features(keys, CLIP, theirs)
    assert report.layout == true_layout
    assert report.matches == ((layout or "frames-first") == true_layout)
    assert applied({}, report) == ({} if report.matches else {"layout": true_layout})
    front_end = fitted(keys | {"layout": true_layout, "samples": len(CLIP)}, 1, *theirs.shape)
    assert np.array_equal(Extractor(front_end)([CLIP[None]])[0][0], theirs)


def test_a_wrong_setting_and_a_wrong_layout_are_named_together() -> None:
    report = check_features(SQUARE, CLIP, 2 * compute_features(SQUARE, CLIP).T)
    assert applied({}, report) == {"scale": 2, "layout": "bands-first"}
    assert check_features(
        applied(SQUARE, report), CLIP, 2 * compute_features(SQUARE, CLIP).T
    ).matches


def test_a_stated_order_that_contradicts_the_shape_is_no_match() -> None:
    keys, clip, theirs = recorded("librosa-deltas")
    report = check_features(keys | {"layout": "frames-first"}, clip, theirs.T)
    assert (report.matches, applied({}, report)) == (False, {"layout": "bands-first"})
    planes = theirs.reshape(-1, 3, 13)
    report = check_features(keys | {"delta_axis": "first"}, clip, planes.transpose(0, 2, 1))
    assert (report.matches, applied({}, report)) == (False, {"delta_axis": "last"})
    report = check_features(keys, clip, planes.transpose(2, 1, 0))
    assert (report.matches, report.layout) == (False, None)
    assert "no layout gives" in report.notes[0]


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        ("kws", {"normalize": False}),
        ("kws", {"hop": 160, "window_function": "hamming"}),
        ("tf-operator-mfcc", {"like": "tf.signal", "bands": 40, "low": 20, "high": 4000}),
        ("librosa-relative", {"mel_scale": "htk"}),
        ("kaldi-centred", {"center": False, "bands": 40}),
        ("kaldi-fbank", {"full_scale": 1}),
        ("wake-word", {"scale": 0.1}),
        ("micro-speech", {"pcan": False}),
        ("motion", {"fft": 32}),
    ],
)
def test_diagnosis_names_the_wrong_feature_settings(name, wrong) -> None:
    keys, clip, theirs = recorded(name)
    report = check_features(keys | wrong, clip, theirs)
    assert (report.matches, report.explained) == (False, True)
    assert {change.key for change in report.changes} <= wrong.keys() | {"offset"}
    ours = compute_features(applied(keys | wrong, report), clip)
    assert np.abs(ours - theirs).max() <= 1e-3 * np.ptp(theirs)


def test_a_scale_and_each_bands_mean_and_deviation_are_recovered() -> None:
    ours = compute_features(MEL, CLIP)
    overall = applied({}, check_features(MEL, CLIP, (ours + 4.27) / 9.14))
    assert overall == pytest.approx({"scale": 1 / 9.14, "offset": 4.27 / 9.14}, rel=1e-4)
    mean, std = np.linspace(-5, 1, 20), np.linspace(3, 1, 20)
    each = applied({}, check_features(MEL, CLIP, (ours - mean) / std))
    assert each.keys() == {"mean", "std"}
    assert np.array([each["mean"], each["std"]]) == pytest.approx(np.array([mean, std]), abs=1e-4)


@pytest.mark.parametrize(
    ("scaled", "said"),
    [
        (lambda x: (x - x.mean(0)) / x.std(0), "each feature of a clip to a mean of 0"),
        (lambda x: (x - x.mean()) / x.std(), "all features of a clip to a mean of 0"),
        (lambda x: (x - x.min()) / np.ptp(x), "each clip to the range from 0 to 1"),
    ],
)
def test_statistics_of_the_clip_itself_are_not_offered_as_constants(scaled, said) -> None:
    report = check_features(MEL, CLIP, scaled(compute_features(MEL, CLIP)))
    assert (report.explained, report.changes) == (False, ())
    assert said in report.notes[0]


def test_diagnosis_detects_a_padded_or_unresampled_clip(tmp_path) -> None:
    filled = compute_features(MEL, np.pad(CLIP, (0, 4000)))
    assert applied({}, check_features(MEL, CLIP, filled)) == {"samples": 8000}
    wavfile.write(tmp_path / "a.wav", 11025, CLIP)
    theirs = compute_features(MEL | {"sample_rate": 11025}, CLIP)
    report = check_features(MEL, tmp_path / "a.wav", theirs)
    assert applied({}, report) == {"sample_rate": 11025}


def test_the_features_of_another_clip_get_no_explanation(monkeypatch) -> None:
    monkeypatch.setattr(diagnosis, "_MAX_WORK", 20e6)
    other = np.random.RandomState(0).randn(4000) / 10
    report = check_features(MEL, CLIP, compute_features(MEL, other))
    assert (report.matches, report.explained, report.changes) == (False, False, ())
    assert "computed from this clip" in report.notes[0]


@pytest.mark.parametrize(
    "save",
    [
        ("a.npy", np.save),
        ("a.npz", lambda path, x: np.savez(path, mel=x)),
        ("a.csv", lambda path, x: np.savetxt(path, x, delimiter=",")),
        ("a.txt", np.savetxt),
    ],
)
def test_diagnosis_reads_expected_features_from_a_file(save, tmp_path) -> None:
    save[1](tmp_path / save[0], compute_features(MEL, CLIP))
    assert check_features(MEL, CLIP, tmp_path / save[0]).error == 0


@pytest.mark.parametrize(
    ("clip", "theirs", "said"),
    [
        (CLIP, np.full((31, 20), -np.inf), "NaN or infinity"),
        (CLIP, np.ones((31, 20)), "all the same number"),
        (CLIP, np.eye(31, 20, dtype=complex), "must be real numbers"),
        (CLIP, np.arange(8 * 31 * 20.0).reshape(8, 31, 20), "not a batch"),
        (CLIP.reshape(2, -1), np.eye(31, 20), "samples of one clip"),
        (CLIP[:50], np.eye(31, 20), "too few for a frame"),
        (np.zeros(3 << 20, np.int16), np.eye(31, 20), "more than 2,097,152 samples"),
    ],
)
def test_diagnosis_refuses_anything_but_one_clip_and_its_features(clip, theirs, said) -> None:
    with pytest.raises(UsageError, match=said):
        check_features(MEL, clip, theirs)


def test_diagnosis_detects_a_library_called_without_the_sample_rate(tmp_path) -> None:
    keys = {"kind": "log-mel", "like": "librosa", "sample_rate": 8000, "fft": 256, "bands": 16}
    wavfile.write(tmp_path / "a.wav", 8000, CLIP)
    for default in (22050, 16000):
        theirs = compute_features(keys | {"sample_rate": default}, CLIP)
        report = check_features(keys, tmp_path / "a.wav", theirs)
        assert (report.matches, report.explained, report.changes) == (False, True, ())
        assert f"at 8,000 Hz but computes its filters for {default:,} Hz" in report.notes[-1]
