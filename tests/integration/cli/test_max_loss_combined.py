"""``--max-loss`` beside streams, state, features, a rate and an accelerator, on models too large.

Each reported loss is computed again here, with onnxruntime for the original and `tinymlaas run`
for the module.
"""

import numpy as np
import pytest
from numpy.lib.stride_tricks import sliding_window_view
from scipy.io import wavfile

import tinymlaas
from tests.integration.cli.large_models import (
    NUCLEO,
    by_onnxruntime,
    compressed,
    convolutions,
    with_fitted_classes,
)
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.compression.networks import in_groups, shared, transposed
from tinymlaas.contract.codes import Code
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module.archive import read_archive

pytestmark = pytest.mark.slow
WINDOW, HOP = 24, 4


def signal(steps: int, seed: int) -> np.ndarray:
    """Return three slow waves with some noise, a row for each step of time."""
    random = np.random.default_rng(seed)
    waves = np.sin(np.arange(steps)[:, None] * [0.05, 0.031, 0.013] + 6 * random.random(3))
    return (waves + 0.05 * random.normal(size=waves.shape)).astype(np.float32)


def outputs(cli: Cli, chosen: dict, data: str) -> np.ndarray:
    ran = cli("run", chosen["module"], data, "--json")
    assert ran.status == 0, ran.err
    (output,) = read_archive((cli.home / chosen["module"]).read_bytes()).manifest.outputs
    steps = output.spec.quantization
    return (np.array(ran.json["outputs"])[:, 0] - steps.zero_point) * steps.scale


def error(want: np.ndarray, got: np.ndarray) -> float:
    """Return the RMS difference of the worst value, over its range (docs/models/compression.md)."""
    return float(np.max(np.sqrt(np.mean((got - want) ** 2, axis=0)) / np.ptp(want, axis=0)))


def test_streaming_model_is_pruned_until_it_runs_in_real_time(cli: Cli) -> None:
    n, hidden = convolutions(3, WINDOW)
    model, check = n.model(n.dense(hidden, 2, 64)), signal(1600, 2)
    np.save(cli.home / "fit.npy", signal(2400, 1))
    np.save(cli.home / "check.npy", check)
    asked = (*NUCLEO, "--stream", str(HOP), "--rate", "12000", "--max-loss", "3%")
    chosen = compressed(cli, model, *asked, "--calibration", "fit.npy", "--data", "check.npy")
    assert 0 < chosen["real_time"]["load"] <= 1
    want = by_onnxruntime(model, sliding_window_view(check, WINDOW, 0)[::HOP])
    got = outputs(cli, chosen, "check.npy")[WINDOW // HOP - 1 :]
    assert chosen["loss"]["samples"] == len(want)
    assert chosen["loss"]["value"] == pytest.approx(error(want, got), rel=1e-3)


def test_stateful_module_loss_is_measured_over_a_whole_recording(cli: Cli) -> None:
    n = Net(1, 3)
    n.inputs["h"] = (1, 16)
    wide = n("Relu", n.dense(n("Relu", n.dense(n("Concat", "x", "h", axis=1), 128, 19)), 128, 128))
    state = n("Tanh", n("Add", n.dense(wide, 16, 128), n("Mul", "h", 0.7)))
    model, check = n.model(n.dense(state, 2, 16), state), signal(500, 2)
    np.savez(cli.home / "fit.npz", x=signal(1000, 1))
    np.savez(cli.home / "check.npz", x=check)
    asked = (*NUCLEO, "--state", "auto", "--max-flash", "14k", "--max-loss", "5%")
    asked += ("--meaning", "values")  # they happen to lie between 0 and 1, as scores would
    chosen = compressed(cli, model, *asked, "--calibration", "fit.npz", "--data", "check.npz")
    assert chosen["flash_bytes"] <= 14 << 10
    assert Code.NO_NEW_NETWORK.code in chosen["note_codes"]
    session, h, want = ort.InferenceSession(model), np.zeros((1, 16), np.float32), []
    for x in check:
        y, h = session.run(None, {"x": x[None], "h": h})
        want.append(y[0])
    got = outputs(cli, chosen, "check.npz")
    assert chosen["loss"]["value"] == pytest.approx(error(np.array(want), got), rel=1e-3)


def test_model_with_a_feature_front_end_is_compressed_to_fit(cli: Cli) -> None:
    keys = {"kind": "log-mel", "like": "tf.signal", "sample_rate": 8000, "window": 128, "hop": 128}
    keys |= {"bands": 8, "log_offset": 0.01, "scale": 0.25}
    (cli.home / "f.toml").write_text("".join(f"{key} = {value!r}\n" for key, value in keys.items()))
    random = np.random.default_rng(0)
    labels = np.arange(240) % 3
    pitches = (0.3 + 0.6 * labels + 0.1 * random.random(240))[:, None]
    clips = 4000 * np.sin(pitches * np.arange(12 * 128)) + 300 * random.normal(size=(240, 12 * 128))
    clips = clips.astype(np.int16)
    for number, (clip, label) in enumerate(zip(clips, labels, strict=True)):
        folder = cli.home / ("fit" if number < 150 else "check") / str(label)
        folder.mkdir(parents=True, exist_ok=True)
        wavfile.write(folder / f"{number}.wav", 8000, clip)
    features = tinymlaas.compute_features(cli.home / "f.toml", clips).mT
    model = with_fitted_classes(*convolutions(8, 12), features[:150], labels[:150])
    asked = (*NUCLEO, "--features", "f.toml", "--max-flash", "15k", "--max-loss", "3%")
    chosen = compressed(cli, model, *asked, "--calibration", "fit", "--data", "check")
    assert chosen["flash_bytes"] <= 15 << 10
    right = by_onnxruntime(model, features[150:]).argmax(axis=1) == labels[150:]
    assert (chosen["loss"]["samples"], chosen["loss"]["original_accuracy"]) == (90, right.mean())
    assert chosen["accuracy"] == cli("run", chosen["module"], "check", "--json").json["accuracy"]
    assert chosen["accuracy"] > 0.95


def test_loss_is_measured_on_calibration_recording_when_data_is_absent(cli: Cli) -> None:
    n, hidden = convolutions(3, WINDOW)
    (cli.home / "net.onnx").write_bytes(n.model(n.dense(hidden, 2, 64)))
    np.save(cli.home / "fit.npy", signal(4000, 1))
    asked = (*NUCLEO, "--stream", str(HOP), "--int8", "--first", "--max-loss", "3%")
    result = cli("compile", "net.onnx", *asked, "--calibration", "fit.npy", "--json").json
    chosen = result["candidates"][result["chosen"]]
    assert any("stretches of" in note for note in result["notes"])
    assert 248 <= chosen["loss"]["samples"] <= 280  # a quarter, in whole stretches


@pytest.mark.parametrize(
    "target",
    [
        ("--board", "icebreaker", "--option", "until=netlist"),
        ("--board", "corstone-300-u55-128", "--compiler", "ethos-u", "--max-flash", "20k"),
    ],
    ids=["fpga", "ethos-u"],
)
def test_a_model_is_made_to_fit_an_accelerator(cli: Cli, target: tuple[str, ...]) -> None:
    random = np.random.default_rng(0)
    labels = random.integers(4, size=700)
    x = (random.normal(size=(4, 40))[labels] + 0.5 * random.normal(size=(700, 40))).astype("f4")
    n = Net(1, 40)
    hidden = n("Relu", n.dense(n("Relu", n.dense("x", 200, 40)), 140, 200))
    np.savez(cli.home / "fit.npz", x=x[:500])
    np.savez(cli.home / "check.npz", x=x[500:], labels=labels[500:])
    model = with_fitted_classes(n, hidden, x[:500], labels[:500])
    (cli.home / "net.onnx").write_bytes(model)
    refused = cli("compile", "net.onnx", *target, "--calibration", "fit.npz")
    assert (refused.status, "add --max-loss" in refused.err) == (2, True)
    files = ("--calibration", "fit.npz", "--data", "check.npz")
    chosen = compressed(cli, model, *target, *files, "--max-loss", "2%")
    assert chosen["compiler"] in ("fpga", "ethos-u")
    assert chosen["accuracy"] > 0.97


@pytest.mark.parametrize("make", [in_groups, transposed, shared])
def test_layers_that_cannot_be_pruned_are_packed_a_few_channels_at_a_time(cli: Cli, make) -> None:
    n = Net(1, 4, 2, 2)
    np.save(cli.home / "fit.npy", np.random.default_rng(0).normal(size=(200, 4, 2, 2)).astype("f4"))
    asked = (*NUCLEO, "--max-flash", "21000", "--max-loss", "10%", "--calibration", "fit.npy")
    chosen = compressed(cli, n.model(make(n)), *asked)
    assert (chosen["options"]["packing"], chosen["bit_exact"]) == ("huffman", True)
    assert chosen["ram_bytes"] < 14_000  # the largest layer has over 18,000 weights
