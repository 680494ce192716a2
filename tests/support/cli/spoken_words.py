"""A model that starts at its audio features, and the checks of its module."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.io import wavfile

import tinymlaas
from tests.support.compiler.onnx_networks import Net
from tests.support.feature_libraries import sound
from tinymlaas.module.archive import read_archive
from tinymlaas.module.archive_layout import library_path

TOML = 'kind = "mfcc"\nlike = "librosa"\nsample_rate = 8000\nfft = 200\nhop = 100\nbands = 12\n'
TOML += "coefficients = 6\n"
NATIVE = ("--compiler", "native", "--first", "--features", "f.toml")


@pytest.fixture
def words(cli) -> np.ndarray:
    """Write low and high tones, and a model that tells them apart; return the model's scores."""
    (cli.home / "f.toml").write_text(TOML)
    tones = [(name, pitch + n / 50) for n in range(4) for name, pitch in (("hi", 2), ("lo", 0.3))]
    clips = np.stack([sound(800, 1) // 8 + 5000 * np.sin(p * np.arange(800)) for _, p in tones])
    for number, (name, _) in enumerate(tones):
        (cli.home / "words" / name).mkdir(parents=True, exist_ok=True)
        wavfile.write(cli.home / "words" / name / f"{number}.wav", 8000, clips[number].astype("i2"))
    features = tinymlaas.compute_features(cli.home / "f.toml", clips.astype("i2"))
    rows = features.mT.reshape(8, -1)
    apart = (rows[0::2].mean(0) - rows[1::2].mean(0)) / 1000
    weights, net = np.stack([apart, -apart]), Net(1, 1, 6, 9)
    bias = -weights @ rows.mean(0)
    scores = net("Gemm", net("Flatten", "x"), weights, bias, transB=1)
    (cli.home / "m.onnx").write_bytes(net.model(scores))
    np.save(cli.home / "features.npy", features.mT)
    return rows @ weights.T + bias


def check_float_audio_module_matches_python_features(cli, words) -> None:
    built = cli("compile", "m.onnx", "--board", "nucleo-l4r5zi", *NATIVE, "--labels", "hi,lo")
    assert built.status == 0, built.err
    assert "takes 800 int16 samples at 8,000 Hz and computes 9 × 6 mfcc" in built.err
    assert "verified" in built.out
    ran = cli("run", "m-nucleo-l4r5zi.zip", "words", "--json").json
    assert ran["accuracy"] == 1
    np.testing.assert_allclose(np.array(ran["outputs"])[:, 0], words, rtol=1e-3)
    wavfile.write(cli.home / "cd.wav", 44100, sound(900))
    other = cli("run", "m-nucleo-l4r5zi.zip", "cd.wav")
    assert (other.status, "44,100 Hz was resampled to 8,000 Hz" in other.err) == (0, True)


def check_quantised_module_uses_fixed_point_features_without_an_fpu(
    cli, words, calibration
) -> None:
    order = ("compile", "m.onnx", "--board", "rpi-pico", *NATIVE, "--labels", "hi,lo", "--int8")
    built = cli(*order, "--calibration", calibration, "--data", "words", "--json")
    assert built.status == 0, built.err
    chosen = built.json["candidates"][built.json["chosen"]]
    assert (chosen["bit_exact"], chosen["accuracy"]) == (True, 1)
    archive = read_archive((cli.home / built.json["module"]).read_bytes())
    assert archive.manifest.front_end.features.arithmetic == "fixed"
    assert b"__aeabi_f" not in archive.members[library_path(archive.manifest.name)]
    ran = cli("run", built.json["module"], "words", "--original", "m.onnx", "--json")
    assert ran.status == 0, ran.err
    right = ran.json["evaluation"]["metrics"][0]
    assert (right["name"], right["original"]["value"]) == ("accuracy", 1)
