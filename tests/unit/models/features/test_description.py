"""How features are described, and how they are fitted to a network's input."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.feature_libraries import CASES, WAKE_WORD, signal_for, sound
from tests.support.features.descriptions import MEL, fitted
from tinymlaas import Features, UsageError, compute_features, read_features
from tinymlaas.client.ci_gate.config import read_config
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import Quantization
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.module.notice import notice

TOML = (
    'kind = "Log-Mel"\nlike = "librosa"\nsr = 16000\nn_fft = 400\nhop-length = 160\nn_mels = 40\n'
)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("head", ["", "[features]\n"])
def test_feature_file_accepts_library_parameter_names(encoding, head, tmp_path) -> None:
    (tmp_path / "f.toml").write_text(head + TOML, encoding)
    assert read_features(tmp_path / "f.toml") == Features(**MEL)


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        (MEL | {"like": None}, "name it with like"),
        (MEL | {"window": 401}, "window is longer than fft, 400"),
        (MEL | {"high": 9000}, "above half the sample rate"),
        (MEL | {"pcan": True}, "pcan is not a setting of the kind log-mel"),
        (MEL | {"bnads": 3}, "unknown key 'bnads'; did you mean .bands"),
        (MEL | {"n_fft": 512}, "fft is given twice"),
        (MEL | {"window": "blackman"}, "window_function: .*'hann'"),
        (MEL | {"kind": "mfcc", "norm": None}, 'always "ortho"'),
        (MEL | {"fft": 8192}, "fft.*4096"),
        (MEL | {"scale": float("nan")}, "scale"),
        (MEL | {"continuous": True}, "set center = false and top_db = false"),
        ({"kind": "mfcc", "like": "tf.signal", "sample_rate": 8000}, "needs the key window"),
        (b"kind = ", "is not TOML"),
    ],
)
def test_invalid_feature_key_is_named(keys, said) -> None:
    with pytest.raises(UsageError, match=said):
        read_features(keys)


def test_order_keeps_disabled_feature_settings_and_omits_absent_features() -> None:
    keys = MEL | {"top_db": None, "center": False}
    order, _ = make_farm_order("acme", b"model", Options(board="host", features=keys))
    again = CompileOrder.model_validate_json(order.asked()).features.definition
    assert (again.top_db, again.center, read_features(MEL).definition.top_db) == (0, False, 80)
    assert (
        "features" not in make_farm_order("acme", b"model", Options(board="host"))[0].model_dump()
    )


def test_project_file_gives_features_as_a_path_or_a_table(tmp_path) -> None:
    entry = '[[model]]\nfile = "{}.onnx"\nboards = ["host"]\n'
    text = f'{entry.format("a")}features = "f.toml"\n{entry.format("b")}[model.features]\n{TOML}'
    (tmp_path / "tinymlaas.toml").write_text(text)
    named, table = read_config(tmp_path / "tinymlaas.toml").model
    assert (named.files(), table.files()) == (["a.onnx", "f.toml"], ["b.onnx"])
    assert read_features(table.to_job_options(str).features) == Features(**MEL)


@pytest.mark.parametrize(
    ("shape", "more", "samples", "turned"),
    [
        ((1, 101, 40, 1), {}, 16000, False),
        ((1, 1, 40, 101), {}, 16000, True),
        ((1, 40, 40), {"layout": "bands-first"}, 6240, True),
        ((1, 4040), {"layout": "frames-first", "samples": 16100}, 16100, False),
        ((1, 98, 40), {"center": False}, 16000, False),
        ((1, 2, 49, 40), {"center": False, "samples": 16000}, 16000, False),
        ((1, 101, 4, 10), {}, 16000, False),
    ],
)
def test_model_input_determines_feature_length_and_order(shape, more, samples, turned) -> None:
    end, audio = fitted(MEL | more, *shape), sound(samples)
    assert end.input.shape == (1, samples)
    features = compute_features(MEL | more, audio)
    fed = Extractor(end)([audio[None]])[0]
    assert np.array_equal(fed, (features.T if turned else features).reshape(shape))


@pytest.mark.parametrize(
    ("shape", "more", "said"),
    [
        ((1, 49, 10), {}, "1×49×10, does not hold frames of 40 features"),
        ((1, 20, 20), {}, "does not hold frames"),
        ((1, 3, 101, 40), {}, "several planes"),
        ((1, 3, 101, 40), {"samples": 16000}, "several planes"),
        ((1, 40, 101, 2), {}, "several planes"),
        ((1, 40, 40), {}, "two ways. Set layout"),
        ((1, 40, 40, 1), {"like": "tf.signal", "window": 400}, "two ways. Set layout"),
        ((1, 1, 40, 40), {"like": "kaldi"}, "two ways. Set layout"),
        ((1, 101, 40), {"samples": 8000}, "8,000 samples give 51 frames"),
    ],
)
def test_model_input_that_does_not_fit_the_features_is_reported(shape, more, said) -> None:
    with pytest.raises(UsageError, match=said):
        fitted(MEL | more, *shape)


@pytest.mark.parametrize("keys", [WAKE_WORD, CASES["micro-speech"].keys, CASES["motion"].keys])
def test_streamed_features_equal_those_of_the_silence_padded_recording(keys) -> None:
    found = read_features(keys).definition
    end, signal = fitted(keys, 1, 2, found.width, continuous=True), signal_for(keys)
    signal = signal[: len(signal) // end.samples * end.samples]
    silence = np.zeros((found.window - found.hop, *signal.shape[1:]), np.int16)
    expected, extractor = compute_features(keys, np.concatenate([silence, signal])), Extractor(end)
    assert np.array_equal(compute_features(keys | {"continuous": True}, signal), expected)
    for _ in range(2):
        fed = [extractor([call])[0][0] for call in signal.reshape(-1, *end.input.shape)]
        assert np.array_equal(np.concatenate(fed), expected)
        extractor.reset()


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
def test_features_for_an_integer_input_round_to_the_nearest_step(arithmetic) -> None:
    keys, audio = MEL | {"arithmetic": arithmetic, "clip": [-45, 10]}, sound(16000)
    steps = Quantization(scale=0.2, zero_point=100)
    fed = Extractor(fitted(keys, 1, 101, 40, dtype="int8", quantization=steps))([audio[None]])[0]
    wanted = (compute_features(keys, audio) / 0.2 + 100).clip(-128, 127)
    assert (fed.min(), fed.max()) == (-125, 127)
    assert np.abs(fed[0] - wanted).max() <= 0.5001


def test_clips_in_a_batch_are_independent() -> None:
    clips = np.stack([sound(2000, seed) >> 2 * seed for seed in range(4)]).reshape(2, 2, -1)
    for keys in (MEL | {"relative": True}, CASES["micro-speech"].keys):
        together = compute_features(keys, clips / 32768)
        assert np.array_equal(together[1, 0], compute_features(keys, clips[1, 0]))


@pytest.mark.parametrize(
    ("signal", "said"),
    [
        (np.zeros((16000, 2)), r"2 samples are too few.*time is its last axis"),
        (np.zeros((16000, 1)), "time is its last axis"),
        (np.full(500, -900.0), r"reach 900, but the sensor's range ends at ±1\. .* as int16$"),
        (np.full(500, np.nan), "NaN"),
        (np.full(500, 1 << 20), "16-bit"),
        (np.zeros(500, np.uint8), "not as uint8"),
    ],
)
def test_invalid_signal_is_refused(signal, said) -> None:
    with pytest.raises(UsageError, match=said):
        compute_features(MEL, signal)


def test_raw_motion_counts_in_a_table_are_not_taken_for_real_units() -> None:
    keys = CASES["motion"].keys
    with pytest.raises(UsageError, match="as int16, or else change resolution"):
        compute_features(keys, signal_for(keys).astype(np.int64))


def test_audio_slightly_out_of_range_is_accepted() -> None:
    audio, keys = np.random.RandomState(0).randn(2000), MEL | {"top_db": False}
    louder = compute_features(keys, audio) - compute_features(keys, audio / 10)
    assert louder == pytest.approx(20, abs=1e-3)


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ({"window": "Hamming", "win_length": 320}, {"window_function": "hamming", "window": 320}),
        ({"htk": True, "norm": None}, {"mel_scale": "htk", "mel_norm": False}),
        ({"kind": "MFCC", "norm": "ortho", "mel_norm": None}, {"kind": "mfcc", "mel_norm": False}),
        ({"top_db": True, "amin": 1e-5}, {"top_db": 80, "log_floor": 1e-5}),
        ({"top_db": 1}, {"top_db": 1.0}),
    ],
)
def test_feature_settings_accept_library_values(theirs, ours) -> None:
    assert read_features(MEL | theirs).model_dump() == MEL | ours


def test_only_a_module_with_the_micro_front_end_has_its_licence_notice() -> None:
    micro = fitted(CASES["micro-wake-word"].keys, 1, 3, 40)
    whole = (Path(__file__).parents[4] / "NOTICE").read_bytes()
    assert notice(micro) == whole.partition(b"\ntinymlaas itself, but no module")[0]
    assert b"KISS FFT" in notice(micro)
    assert b"micro front end" not in notice()
    assert notice(fitted(MEL, 1, 101, 40)) == notice()
