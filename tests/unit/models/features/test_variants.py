"""The steps around a spectrum: normalisation, each band's mean and deviation, and deltas."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.feature_libraries import CASES, KWS, sound
from tests.support.features.descriptions import MEL, fitted
from tinymlaas import UsageError, compute_features, read_features
from tinymlaas.contract.tensors import Quantization
from tinymlaas.models.features.extraction import Extractor

KALDI = {"kind": "mfcc", "like": "kaldi", "sample_rate": 16000}
SPEECH = KALDI | {"like": "python_speech_features"}
PLAIN = {"kind": "spectrogram", "like": "librosa", "sample_rate": 16000, "fft": 256}


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
@pytest.mark.parametrize("keys", [KWS, KALDI | {"normalize": "peak"}, PLAIN | {"normalize": "max"}])
def test_normalised_features_do_not_depend_on_the_volume(keys, arithmetic) -> None:
    quiet = sound(4000) // 300
    features = compute_features(keys | {"arithmetic": arithmetic}, np.stack([quiet, quiet * 250]))
    assert np.abs(features[0] - features[1]).max() < 1e-3 * np.ptp(features)


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
def test_normalised_silence_stays_silence(arithmetic) -> None:
    keys, silence = KWS | {"arithmetic": arithmetic}, np.zeros(2000, np.int16)
    expected = compute_features(keys | {"normalize": False}, silence)
    assert compute_features(keys, silence) == pytest.approx(expected, abs=0.01)


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
@pytest.mark.parametrize("keys", [MEL, SPEECH | {"deltas": 1}, PLAIN, CASES["micro-speech"].keys])
def test_each_feature_has_its_own_mean_and_deviation(keys, arithmetic) -> None:
    keys = keys | ({} if keys["kind"] == "micro" else {"arithmetic": arithmetic}) | {"scale": 1}
    audio = sound(16000)
    plain = compute_features(keys, audio)
    mean, std = plain.mean(axis=0), plain.std(axis=0) + 0.01
    keys |= {"mean": mean, "std": std, "scale": 2, "offset": 1, "layout": "frames-first"}
    expected = 2 * (plain - mean) / std + 1
    assert compute_features(keys, audio) == pytest.approx(expected, abs=1e-3)
    steps = Quantization(scale=0.05, zero_point=-3)
    end = fitted(keys, 1, *plain.shape, dtype="int8", quantization=steps)
    fed = Extractor(end)([audio[None]])[0][0]
    assert np.abs(fed - (expected / 0.05 - 3).clip(-128, 127)).max() <= 0.52


@pytest.mark.parametrize(
    ("shape", "axes"),
    [
        ((1, 99, 39), (0, 1, 2)),
        ((1, 99, 3, 13), (0, 1, 2)),
        ((1, 99, 13, 3), (0, 2, 1)),
        ((1, 3, 99, 13), (1, 0, 2)),
        ((1, 39, 99, 1), (1, 2, 0)),
        ((1, 3, 13, 99), (1, 2, 0)),
        ((1, 13, 99, 3), (2, 0, 1)),
    ],
)
def test_model_input_determines_the_layout_of_deltas(shape, axes) -> None:
    keys, audio = SPEECH | {"deltas": 2}, sound(16000)
    end = fitted(keys, *shape)
    assert end.samples == 16000
    expected = compute_features(keys, audio).reshape(99, 3, 13).transpose(axes)
    assert np.array_equal(Extractor(end)([audio[None]])[0], expected.reshape(shape))


def test_the_second_deltas_of_kaldi_are_one_filter_over_repeated_ends() -> None:
    """As `DeltaFeatures` in Kaldi's src/feat/feature-functions.cc, with its default window."""
    values, _, second = np.split(compute_features(KALDI | {"deltas": 2}, sound(4000)), 3, axis=1)
    taps = np.array([4, 4, 1, -4, -10, -4, 1, 4, 4]) / 100
    longer = np.pad(values, ((4, 4), (0, 0)), "edge")
    expected = np.stack([taps @ longer[at : at + 9] for at in range(len(values))])
    assert second == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize(
    ("keys", "lengths"),
    [
        (KALDI | {"frame_length": 32, "frame_shift": 12.5}, (512, 200)),
        (KALDI | {"window": 320}, (320, 160)),
        (KALDI | {"sample_rate": 22050}, (551, 220)),
        (SPEECH | {"sample_rate": 22050}, (551, 221)),
        (SPEECH | {"winlen": 0.03, "winstep": 0.02}, (480, 320)),
        (PLAIN, (256, 64)),
    ],
)
def test_feature_lengths_use_the_unit_in_their_key_name(keys, lengths) -> None:
    features = read_features(keys)
    assert (features.definition.window, features.definition.hop) == lengths
    assert type(features).model_validate_json(features.model_dump_json()) == features


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        (KALDI | {"dither": 1.0}, "dither is random noise"),
        (KALDI | {"frame_length": "long"}, "window"),
        (KALDI | {"sample_rate": 50, "low": 1}, "give window and hop"),
        (KALDI | {"mean": [1, 2]}, "one for each of a frame's 13 features"),
        (KALDI | {"std": [1] * 12 + [0]}, "std"),
        (KALDI | {"deltas": 1, "delta_window": 4}, "make it odd"),
        (KALDI | {"deltas": 1, "continuous": True}, "deltas need later frames"),
        (KALDI | {"log": "none"}, "need a logarithm"),
        (KALDI | {"relative": True}, "energy cannot be combined"),
        (KWS | {"continuous": True}, "set normalize = false"),
        (SPEECH | {"energy_floor": 1}, 'needs like = "kaldi"'),
        (PLAIN | {"like": "kaldi"}, 'like = "librosa", .* or "tf.raw_ops"'),
        (PLAIN | {"bands": 40}, "bands is not a setting of the kind spectrogram"),
        (PLAIN | {"low": 70, "high": 80}, "no bin of the FFT"),
    ],
)
def test_keys_that_contradict_each_other_are_named(keys, said) -> None:
    with pytest.raises(UsageError, match=said):
        read_features(keys)


def test_the_deltas_of_librosa_need_enough_frames() -> None:
    with pytest.raises(UsageError, match="give 7 frames, and librosa's deltas need"):
        compute_features(MEL | {"deltas": 1}, sound(1000))
    with pytest.raises(UsageError, match="has 7 frames, and librosa's deltas need"):
        fitted(MEL | {"deltas": 1}, 1, 7, 80)
