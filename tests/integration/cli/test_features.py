"""A model that starts at its features, from a folder of WAV files to a module that takes audio."""

from __future__ import annotations

import json

import numpy as np
import pytest
from scipy.io import wavfile

from tests.support.cli.spoken_words import (
    NATIVE,
    TOML,
    check_float_audio_module_matches_python_features,
    check_quantised_module_uses_fixed_point_features_without_an_fpu,
    words,
)
from tests.support.compiler.onnx_networks import quantised
from tests.support.feature_libraries import KWS, kws, sound
from tests.support.models import mlperf

__all__ = ["words"]  # pytest finds them by name


def test_float_audio_module_matches_python_features(cli, words) -> None:
    check_float_audio_module_matches_python_features(cli, words)


@pytest.mark.slow
@pytest.mark.parametrize("calibration", ["words", "features.npy"])
def test_quantised_module_uses_fixed_point_features_without_an_fpu(cli, words, calibration) -> None:
    check_quantised_module_uses_fixed_point_features_without_an_fpu(cli, words, calibration)


@pytest.mark.slow
def test_module_with_features_is_rebuilt_checked_and_shipped(cli, words) -> None:
    features = np.load(cli.home / "features.npy")[:, None, None]
    model = quantised((cli.home / "m.onnx").read_bytes(), calibration=list(features))
    (cli.home / "m.onnx").write_bytes(model)
    built = cli("compile", "m.onnx", "--board", "nucleo-l4r5zi", *NATIVE, "--export", "cmake")
    assert built.status == 0, built.err
    module = "m-nucleo-l4r5zi.zip"
    assert cli.run_unforked("rebuild", module, "--json").json["identical"]
    for command in (
        ("image", module),
        ("verify", module, "--rerun"),
        ("verify", module, "--layers"),
        ("recheck",),
    ):
        done = cli(*command)
        assert done.status == 0, done.out + done.err


@pytest.mark.slow
def test_features_work_in_quantize_and_check_and_misuse_is_refused(cli, words) -> None:
    alone = cli("quantize", "m.onnx", "--calibration", "words", *NATIVE[3:], "--json")
    assert alone.json["samples"] == 8, alone.err
    entry = {"file": "m.onnx", "boards": ["host"], "compiler": "native", "features": "f.toml"}
    lines = (f"{key} = {json.dumps(value)}\n" for key, value in entry.items())
    (cli.home / "tinymlaas.toml").write_text("[[model]]\n" + "".join(lines))
    assert (checked := cli("check")).status == 0, checked.err
    source = ("--board", "nucleo-l4r5zi", "--compiler", "tflm/source")
    other = cli("compile", "m.onnx", *source, *NATIVE[3:])
    assert (other.status, "--features needs another compiler" in other.err) == (2, True)
    (cli.home / "f.toml").write_text(TOML.replace("= 6", "= 7"))
    assert "does not hold frames of 7 features" in cli("check").out + cli("check").err


def test_settings_suggested_by_features_check_make_features_match(cli) -> None:
    from python_speech_features import mfcc

    keys = 'kind = "mfcc"\nlike = "python_speech_features"\nsample_rate = 8000\n'
    (cli.home / "f.toml").write_text(keys)
    wavfile.write(cli.home / "a.wav", 8000, sound(3000))
    np.save(cli.home / "a.npy", mfcc(sound(3000), 8000, nfilt=40, winfunc=np.hamming))
    wrong = cli("features", "check", "f.toml", "a.wav", "a.npy")
    lines = wrong.out.splitlines()[-2:]
    assert (wrong.status, lines) == (2, ["bands = 40", 'window_function = "hamming"']), wrong.out
    (cli.home / "f.toml").write_text(keys + "\n".join(lines))
    right = cli("features", "check", "f.toml", "a.wav", "a.npy", "--json")
    assert (right.status, right.json["matches"]) == (0, True)


def test_exported_features_work_as_calibration_samples(cli, words) -> None:
    (cli.home / "f.toml").write_text(TOML + 'layout = "bands-first"\n')
    written = cli("features", "write", "f.toml", "words")
    assert (written.status, "float32[8, 6, 9]" in written.out) == (0, True), written.err
    assert np.array_equal(np.load(cli.home / "words.npz")["x"], np.load(cli.home / "features.npy"))
    alone = cli("quantize", "m.onnx", "--calibration", "words.npz", "--json")
    assert alone.json["samples"] == 8, alone.err


def _syllable(random: np.random.RandomState) -> np.ndarray:
    """Return a second with a vowel whose two formants glide, and perhaps a hiss after it."""
    length, time = random.randint(3000, 7000), np.arange(16000) / 16000
    harmonics = random.uniform(100, 220) * np.arange(1, 30)[:, None]
    formants = [
        np.linspace(*random.uniform(*ends, 2), length) for ends in ((300, 800), (800, 2400))
    ]
    levels = sum(1 / (1 + ((harmonics - each) / 90) ** 2) for each in formants)
    vowel = (levels * np.sin(2 * np.pi * harmonics * time[:length])).sum(0) * np.hanning(length)
    hiss = np.diff(random.randn(3001)) * np.hanning(3000) * random.choice([0, 0.1])
    sounds = np.pad(np.concatenate([vowel, hiss]), (3000, 10000 - length))
    return 8000 * sounds + 30 * random.randn(16000)


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not mlperf.FOLDER.is_dir(), reason=mlperf.MISSING)
@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
def test_mlperf_kws_matches_its_reference_pipeline_at_any_volume(cli, arithmetic) -> None:
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    model, keys = mlperf.FOLDER / "kws_int8.tflite", KWS | {"arithmetic": arithmetic}
    (cli.home / "f.toml").write_text("".join(f"{k} = {json.dumps(v)}\n" for k, v in keys.items()))
    bursts = [_syllable(np.random.RandomState(seed)) for seed in range(16)]
    clips = np.stack([np.round(each * 10 ** (-db / 20)) for each in bursts for db in (0, 20, 40)])
    np.save(cli.home / "clips.npy", clips.astype(np.int16))
    # XNNPACK rounds differently from the reference kernels, which changes close decisions.
    theirs = Interpreter(str(model), experimental_op_resolver_type=OpResolverType.BUILTIN_REF)
    expected = []
    theirs.allocate_tensors()
    (given,), (result,) = theirs.get_input_details(), theirs.get_output_details()
    scale, zero = given["quantization"]
    for clip in clips:
        steps = np.round(kws(clip) / scale + zero).clip(-128, 127)
        theirs.set_tensor(given["index"], steps.astype(np.int8).reshape(given["shape"]))
        theirs.invoke()
        expected.append(theirs.get_tensor(result["index"]).argmax())
    built = cli("compile", model, "--board", "nucleo-l4r5zi", *NATIVE, "--json")
    assert built.status == 0, built.err
    outputs = cli("run", built.json["module"], "clips.npy", "--json").json["outputs"]
    assert len(set(expected)) > 2
    assert np.reshape(outputs, (len(clips), -1)).argmax(axis=1).tolist() == expected
