"""Students in `tinymlaas compile`: the fastest module, behind features, and as a stream."""

import math
from pathlib import Path

import numpy as np
import onnx
import pytest

import tinymlaas
from tests.integration.cli.large_models import NUCLEO, compressed, convolutions, with_fitted_classes
from tests.support.cli.runner import Cli
from tests.support.compression.networks import wave_classifier, waves
from tinymlaas.contract.codes import Code
from tinymlaas.module.archive import read_archive

pytestmark = pytest.mark.slow
FILES = ("--calibration", "fit.npz", "--data", "check.npz", "--max-loss", "4%")


def test_given_student_replaces_a_model_that_fits_and_the_report_draws_it(cli: Cli) -> None:
    np.savez(cli.home / "fit.npz", x=waves(400, 1)[0])
    np.savez(cli.home / "check.npz", **dict(zip(("x", "labels"), waves(300, 2), strict=True)))
    (cli.home / "small.onnx").write_bytes(wave_classifier(8, fitted=False))
    shown = ("--report", "r.html", "--plot", "p.png")
    chosen = compressed(cli, wave_classifier(), *NUCLEO, *FILES, "--student", "small.onnx", *shown)
    assert chosen["compression"]["layers"][0]["channels"] == 8
    assert cli("run", chosen["module"], "check.npz", "--json").json["accuracy"] > 0.95
    assert {Code.NEW_NETWORK.code, Code.FEW_STUDENT_SAMPLES.code} <= set(chosen["note_codes"])
    assert chosen["compression"]["student"]["samples"] == 350
    assert "a new network of" in (cli.home / "r.html").read_text()
    assert (cli.home / "p.png").read_bytes().startswith(b"\x89PNG")


def write_tones(cli: Cli) -> bytes:
    """Write clips of three pitches and their features' settings; return a model for them."""
    keys = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 64, "hop": 64}
    keys |= {"bands": 8, "log_offset": 0.01, "scale": 0.25}
    (cli.home / "f.toml").write_text("".join(f"{key} = {value!r}\n" for key, value in keys.items()))
    random, labels = np.random.default_rng(0), np.arange(300) % 3
    pitches = (0.3 + 0.6 * labels + 0.1 * random.random(300))[:, None]
    clips = 4000 * np.sin(pitches * np.arange(16 * 64)) + 300 * random.normal(size=(300, 16 * 64))
    clips = clips.astype(np.int16)
    np.savez(cli.home / "fit.npz", x=clips[:200])
    np.savez(cli.home / "check.npz", x=clips[200:], labels=labels[200:])
    features = tinymlaas.compute_features(cli.home / "f.toml", clips).mT
    return with_fitted_classes(*convolutions(8, 16), features[:200], labels[:200])


def count_constants(model: Path) -> int:
    return sum(math.prod(constant.dims) for constant in onnx.load(model).graph.initializer)


def test_compress_writes_a_stream_behind_features_that_compiles_in_time(cli: Cli) -> None:
    (cli.home / "tones.onnx").write_bytes(write_tones(cli))
    module = ("--features", "f.toml", "--stream", "4", "--max-time", "0.45ms", "--effort", "0.02")
    done = cli("compress", "tones.onnx", *FILES, *module, "-o", "small.onnx")
    assert done.status == 0, done.err
    assert count_constants(cli.home / "small.onnx") < count_constants(cli.home / "tones.onnx") / 2
    command = done.out.splitlines()[-1].split()[2:]
    assert {"--features", "--stream", "--max-time"} <= set(command)
    compiled = cli(*command, "--data", "check.npz", "--json")
    assert compiled.status == 0, compiled.err
    assert compiled.json["candidates"][compiled.json["chosen"]]["accuracy"] > 0.95


def test_fastest_stream_behind_features_learns_from_varied_recordings(cli: Cli) -> None:
    model = write_tones(cli)
    asked = (*NUCLEO, *FILES, "--features", "f.toml", "--stream", "4", "--fastest")
    chosen = compressed(cli, model, *asked, "--report", "r.html", "--plot", "p.png")
    assert chosen["compression"]["student"]["recordings"]
    assert chosen["accuracy"] > 0.95
    stream = read_archive((cli.home / chosen["module"]).read_bytes()).manifest.stream
    layers = chosen["compression"]["layers"]
    assert stream.macs < 3 * sum(each["weights"] for each in layers), "a hop computes few steps"
    assert Code.FEATURES_TIME.code in chosen["note_codes"]
    assert "Time against loss" in (cli.home / "r.html").read_text()
