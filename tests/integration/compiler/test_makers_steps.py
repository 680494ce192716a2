"""Whole modules that scale or filter, held against a maker's NumPy, SciPy and scikit-learn."""

from __future__ import annotations

import joblib
import numpy as np
import onnx
import pytest
from scipy import signal
from sklearn.ensemble import RandomForestClassifier
from sklearn.preprocessing import StandardScaler

import tinymlaas
from tests.support.compiler.onnx_networks import Net, quantised, with_integer_boundary
from tests.support.features.makers import RATE, SPECTROGRAM, make_clip, spectrogram
from tinymlaas.models.onnx.io_scales import io_quantizations
from tinymlaas.models.onnx.ort import ort

BOARDS = ("rpi-pico", "nucleo-l4r5zi")  # a Cortex-M0+, and an M4 with its FPU


def make_scaled_case() -> tuple:
    """Return features, readings of pressure, gravity and light, and the maker's scaled values."""
    noise = np.random.default_rng(0).standard_normal((40, 8, 3))
    readings = ([101325, 9.81, 300] + noise * [40, 0.02, 250]).astype("f4")
    rows = readings.reshape(-1, 3).astype(float)
    scaler = StandardScaler().fit(rows)
    return scaler, readings, scaler.transform(rows).reshape(readings.shape)


def make_filtered_case() -> tuple:
    """Return features, clips, and the maker's spectrograms."""
    sos = signal.butter(2, (300, 3000), "bandpass", fs=RATE, output="sos")
    clips = np.stack([make_clip(seed, 160) for seed in range(20)])
    theirs = np.stack([spectrogram(clip, sos, remove_dc=True) for clip in clips])
    return SPECTROGRAM | {"filter_sos": sos, "remove_dc": True}, clips, theirs


@pytest.mark.slow
@pytest.mark.pairwise
@pytest.mark.parametrize("board", BOARDS)
@pytest.mark.parametrize("is_int8", [False, True], ids=["float", "int8"])
@pytest.mark.parametrize("make_case", [make_scaled_case, make_filtered_case])
def test_module_equals_the_makers_code(make_case, is_int8, board, tmp_path) -> None:
    features, raw, theirs = make_case()
    theirs = theirs.astype("f4")
    net = Net(1, *theirs.shape[1:])
    mixed = net.conv("x", 2, theirs.shape[1], 1)
    model = net.model(net.dense(net("Flatten", mixed), 4, 2 * theirs.shape[2]))
    if is_int8:
        model = quantised(model, calibration=list(theirs[:, None]))
    # onnxruntime's fused int8 kernels saturate on some processors.
    options = ort.SessionOptions()
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    session = ort.InferenceSession(model, options)
    expected = np.concatenate([session.run(None, {"x": x[None]})[0] for x in theirs])
    # Then only the operators state the scale of the input.
    model = with_integer_boundary(model) if is_int8 else model
    compiled = tinymlaas.compile(
        model,
        board,
        tmp_path,
        features=features,
        compiler="native",
        first=True,
    )
    assert compiled.report.status == "verified"
    outputs = compiled.predict(raw, output=0).reshape(expected.shape)
    if is_int8:
        steps = io_quantizations(model)[onnx.load_from_string(model).graph.output[0].name]
        outputs = (outputs.astype(float) - steps.zero_point) * steps.scale
    error = np.abs(outputs - expected).max() / np.ptp(expected)
    print(f"{error=:.2g}")
    # An input that lies between two int8 steps may round to either, and so may an output.
    assert error <= (1.01 / 255 if is_int8 else 1e-6 if make_case is make_scaled_case else 1e-3)


@pytest.mark.slow
def test_saved_scaler_goes_before_a_forest_by_the_command_line(cli) -> None:
    scaler, raw, theirs = make_scaled_case()
    rows, scaled = raw.reshape(-1, 3), theirs.reshape(-1, 3)
    forest = RandomForestClassifier(3, max_depth=3, random_state=0)
    forest.fit(scaled[:100], scaled[:100].sum(axis=1) > 0)
    joblib.dump(forest, cli.home / "forest.joblib")
    joblib.dump(scaler, cli.home / "scaler.joblib")
    (cli.home / "f.toml").write_text('scaler = "scaler.joblib"\n')
    np.savetxt(cli.home / "rows.csv", rows, "%.9g", ",", header="p,g,lux", comments="")
    np.save(cli.home / "theirs.npy", scaled)
    assert cli("features", "check", "f.toml", "rows.csv", "theirs.npy").status == 0
    order = ("forest.joblib", "--board", "host", "--first", "--features", "scaler.joblib")
    built = cli("compile", *order, "--json")
    assert built.status == 0, built.err
    assert built.json["candidates"][built.json["chosen"]]["coverage"]["exhaustive"]
    outputs = cli("run", built.json["module"], "rows.csv", "--json").json["outputs"]
    assert np.array_equal(np.ravel([sample[0] for sample in outputs]), forest.predict(scaled))
