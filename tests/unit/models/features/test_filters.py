"""Filters and `remove_dc`, held against SciPy and against features that are written in NumPy."""

from __future__ import annotations

import numpy as np
import pytest
from scipy import signal

import tinymlaas
from tests.support.features.descriptions import fitted
from tests.support.features.makers import RATE, SPECTROGRAM, make_clip, spectrogram
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.models.features.filtering import plan_filter

HIGH_PASS = signal.butter(4, 300, "highpass", fs=RATE, output="sos")
DESIGNS = {
    "rumble": signal.butter(4, 10, "highpass", fs=48000, output="sos"),
    "heart": signal.butter(5, (25, 400), "bandpass", fs=16000, output="sos"),
    "steep": signal.ellip(12, 0.5, 90, 0.1, output="sos"),
    "narrow": signal.cheby1(6, 1, (995, 1005), "bandpass", fs=16000, output="sos"),
    "stop": signal.cheby2(8, 60, (0.2, 0.3), "bandstop", output="sos"),
    "low": signal.bessel(8, 50, fs=16000, output="sos"),
    "long": signal.tf2sos(signal.firwin(64, 0.31), 1),
}
POLYNOMIALS = {
    "average": (np.ones(5) / 5, 1),
    "smoothing": ([0.2], [1, -0.8]),
    "hum": signal.iirnotch(50, 30, fs=16000),
    "six-taps": signal.butter(5, 0.3),
    "delayed": ([0, 0, 0, 3, 1], [2, -1]),
    "gain": ([2], [1]),
    "sinc": (signal.firwin(129, 0.25), 1),
}


def filter_error(keys: dict, theirs) -> float:
    """Return the largest error of our filter on loud noise, as a share of full scale."""
    plan = plan_filter(tinymlaas.read_features(SPECTROGRAM | keys).filter_sos)
    noise = np.random.default_rng(0).integers(-20000, 30000, 3000).astype(np.int16)
    ours = plan.run(noise, plan.rest_state)[0] / 2.0**plan.exponent
    return np.abs(ours - theirs(noise.astype(float))).max() / 32768


@pytest.mark.parametrize("name", DESIGNS)
def test_sections_equal_sosfilt(name) -> None:
    sos = DESIGNS[name]
    assert filter_error({"filter_sos": sos}, lambda x: signal.sosfilt(sos, x)) < 1e-5


@pytest.mark.parametrize("name", POLYNOMIALS)
def test_polynomials_equal_lfilter(name) -> None:
    b, a = POLYNOMIALS[name]
    assert filter_error({"filter_b": b, "filter_a": a}, lambda x: signal.lfilter(b, a, x)) < 1e-5


@pytest.mark.parametrize(("order", "band"), [(5, (50, 400)), (5, (100, 300)), (4, (20, 100))])
def test_polynomials_with_crowded_poles_equal_lfilter_or_are_refused(order, band) -> None:
    b, a = signal.butter(order, band, "bandpass", fs=16000)
    try:
        error = filter_error({"filter_b": b, "filter_a": a}, lambda x: signal.lfilter(b, a, x))
    except UsageError as refusal:
        advice = str(refusal)
    else:  # the last bits of the roots depend on the machine
        assert error < 1e-3
        return
    assert 'output="sos"' in advice


@pytest.mark.parametrize("name", ["heart", "steep", "long"])
def test_the_loudest_possible_result_fits_30_bits(name) -> None:
    response = signal.sosfilt(DESIGNS[name], signal.unit_impulse(4000))
    worst = np.where(response[::-1] > 0, 32767, -32768).astype(np.int16)
    plan = plan_filter(tuple(map(tuple, DESIGNS[name].tolist())))
    assert 2**28 < np.abs(plan.run(worst, plan.rest_state)[0]).max() < 2**30


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
@pytest.mark.parametrize(
    "steps",
    [
        {"remove_dc": True},
        {"filter_sos": HIGH_PASS},
        {"filter_sos": DESIGNS["heart"], "remove_dc": True, "preemphasis": 0.9},
        {"filter_sos": HIGH_PASS, "normalize": "peak"},
    ],
    ids="+".join,
)
def test_features_equal_the_makers(steps, arithmetic) -> None:
    clips = np.stack([make_clip(1, 2000), make_clip(2, 2000) // 40])
    ours = tinymlaas.compute_features(SPECTROGRAM | steps | {"arithmetic": arithmetic}, clips)
    for features, clip in zip(ours, clips, strict=True):
        theirs = spectrogram(clip, **steps)
        is_close = np.abs(features - theirs) < 1e-3 * np.ptp(theirs)
        # Normalising lifts the stated noise, 100 dB below a frame's loudest tone, above log_offset.
        if arithmetic == "fixed" and "normalize" in steps:
            sizes = np.exp(theirs / 2)
            is_close |= abs(np.exp(features / 2) - sizes) < 1e-5 * sizes.max(1, keepdims=True)
        assert is_close.all()


def test_micro_front_end_gets_the_filtered_samples_as_int16() -> None:
    micro, clip = {"kind": "micro", "sample_rate": 16000}, make_clip(3, 1600)
    filtered = np.floor(signal.lfilter([0.75, 0.75], 1, clip) + 0.5).clip(-32768, 32767)
    ours = tinymlaas.compute_features(micro | {"filter_b": [0.75, 0.75]}, clip)
    assert np.array_equal(ours, tinymlaas.compute_features(micro, filtered.astype(np.int16)))


def test_remove_dc_hides_an_offset_from_micro_and_motion_features() -> None:
    clip = make_clip(4, 1600) // 4
    motion = {"kind": "motion", "window": 64, "axes": 1, "resolution": 0.01}
    for keys, samples in (({"kind": "micro"}, clip), (motion, clip[:, None])):
        for remove_dc in (True, False):
            features = keys | {"sample_rate": 16000, "remove_dc": remove_dc}
            level, raised = (tinymlaas.compute_features(features, samples + x) for x in (0, 9000))
            assert np.array_equal(level, raised) is remove_dc


def test_a_stream_filters_its_calls_as_one_recording() -> None:
    keys = SPECTROGRAM | {"filter_sos": HIGH_PASS}
    with pytest.raises(UsageError, match="filter_restarts = false"):
        fitted(keys, 1, 2, 33, continuous=True)
    extractor = Extractor(fitted(keys | {"filter_restarts": False}, 1, 2, 33, continuous=True))
    clip = make_clip(5, 640)
    ours = np.concatenate([extractor([call])[0][0] for call in clip.reshape(-1, 1, 64)])
    theirs = spectrogram(clip, filter_sos=HIGH_PASS)
    assert np.abs(ours[1:] - theirs).max() < 1e-3 * np.ptp(theirs)


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"filter_sos": signal.butter(5, 0.3)}, "filter_b and filter_a"),
        ({"filter_sos": [[1, 0, 0, 1, -1, 0]]}, "unstable"),
        ({"filter_b": [1], "filter_a": [1, -2.5, 1.5]}, "unstable"),
        ({"filter_sos": [[1, -1, 0, 1, -0.999999, 0]]}, "rings"),
        ({"filter_sos": [[0, 0, 0, 1, 0, 0]]}, "gain"),
        ({"filter_sos": [[float("nan"), 0, 0, 1, 0, 0]]}, "filter_sos"),
        ({"filter_sos": np.tile(HIGH_PASS, (33, 1))}, "64"),
        ({"filter_b": [float("inf"), 1]}, "finite"),
        ({"filter_b": "butter"}, "finite"),
        ({"filter_a": [1, 0.5]}, "filter_b"),
        ({"filter_b": [1], "filter_sos": HIGH_PASS}, "either"),
        ({"filter_restarts": True}, "needs a filter"),
    ],
)
def test_a_filter_that_no_module_can_run_is_refused(keys, cause) -> None:
    with pytest.raises(UsageError, match=cause):
        tinymlaas.read_features(SPECTROGRAM | keys)


def test_check_covers_the_filter_and_finds_remove_dc() -> None:
    clip = make_clip(6, 1000)
    sos = signal.butter(1, 1500, fs=RATE, output="sos")
    keys, theirs = SPECTROGRAM | {"filter_sos": sos}, spectrogram(clip, sos, remove_dc=True)
    assert tinymlaas.check_features(keys | {"remove_dc": True}, clip, theirs).matches
    report = tinymlaas.check_features(keys, clip, theirs)
    assert [(change.key, change.value) for change in report.changes] == [("remove_dc", True)]
    report = tinymlaas.check_features(SPECTROGRAM | {"remove_dc": True}, clip, theirs)
    assert not report.matches
    assert any(map(Code.MAY_BE_FILTERED.matches, report.notes))
