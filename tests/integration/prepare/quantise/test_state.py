"""A quantised model with state is judged as its module runs: in order, with its own state."""

from __future__ import annotations

import io
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import Module
from tinymlaas.contract.codes import Code
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.data.evaluate.limits import check_default_limits
from tinymlaas.data.samples import Samples
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.models.onnx.ort import ort
from tinymlaas.prepare.quantise import evaluator, playback
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

UNITS = 16
LONG_MEMORY = 6.0  # the bias of the forget gate: about 400 calls
AUTO = StreamRequest(state={})


def lstm(forget_bias: float) -> bytes:
    """One step of an LSTM, whose states can be paired only by their order."""
    n = Net(1, 1, UNITS)
    n.inputs |= dict.fromkeys("ab", (1, 1, UNITS))
    bias = np.repeat([[-forget_bias, 0, forget_bias, 0, 0, 0, 0, 0]], UNITS, axis=1)
    weights = n.weights(1, 4 * UNITS, UNITS), n.weights(1, 4 * UNITS, UNITS)
    _, h, c = n("LSTM", "x", *weights, bias, "", "a", "b", results=3, hidden_size=UNITS)
    return n.model(n("MatMul", h, n.weights(UNITS, 1)), h, c)


def record(calls: int, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).normal(0.3, 1, (calls, 1, 1, UNITS)).astype("f4")


def play_original(model: bytes, recording: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return onnxruntime's answer at each call, and the two states before it."""
    session = ort.InferenceSession(model)
    a = b = np.zeros((1, 1, UNITS), "f4")
    rows = []
    for x in recording:
        y, *following = session.run(None, {"x": x, "a": a, "b": b})
        rows.append((y.item(), a, b))
        a, b = following
    return tuple(map(np.array, zip(*rows, strict=True)))


def measure_module(original: bytes, model: bytes, recording: np.ndarray, folder: Path) -> float:
    """Return the RMS error of an int8 model's C, by the deviation of the original's answers."""
    module = Module(model, folder, state={})
    given = module.summary.inputs[0].quantization
    result = module.summary.outputs[0].quantization
    steps = (np.rint(recording / given.scale) + given.zero_point).clip(-128, 127).astype(np.int8)
    got = (np.array([module.run([x])[0].item() for x in steps]) - result.zero_point) * result.scale
    wanted = play_original(original, recording)[0]
    return np.sqrt(np.mean((got - wanted) ** 2)) / wanted.std()


def to_npz(**arrays: np.ndarray) -> bytes:
    np.savez(file := io.BytesIO(), **arrays)
    return file.getvalue()


def quantise_plainly(model: bytes, calibration: bytes, **more):
    request = QuantisationRequest(
        model, "m", calibration, "c.npz", stream=AUTO, precisions=(), **more
    )
    return quantise(request, Path())


@pytest.mark.parametrize("form", ["recording", "with-states", "data"])
def test_the_stated_error_is_that_of_the_module(form: str, tmp_path: Path) -> None:
    model = lstm(LONG_MEMORY)
    x = record(300)
    _, a, b = play_original(model, x)
    calibration = to_npz(x=x, a=a, b=b) if form == "with-states" else to_npz(x=x)
    judged = record(1200, seed=1) if form == "data" else x
    data = Excerpt.whole(to_npz(x=judged)) if form == "data" else None
    done = quantise_plainly(model, calibration, data=data)
    (error,) = done.report.evaluation.metrics
    measured = measure_module(model, done.model, judged, tmp_path)
    assert (error.samples, error.noise.value) == (len(judged), pytest.approx(measured, rel=1e-3))
    assert measured > 0.25
    assert check_default_limits(done.report.evaluation).broken


@pytest.mark.parametrize(("forget_bias", "warns"), [(0.0, False), (LONG_MEMORY, True)])
def test_a_recording_shorter_than_the_memory_gets_a_warning(forget_bias: float, warns: bool):
    report = quantise_plainly(
        lstm(forget_bias), to_npz(x=record(80)), options={"int8_weights": True}
    ).report
    assert any(map(Code.TOO_SHORT_FOR_DRIFT.matches, report.warnings)) == warns


def test_a_long_recording_is_cut_and_the_report_says_so(monkeypatch) -> None:
    monkeypatch.setattr(playback, "MIN_CALLS", 10)
    monkeypatch.setattr(evaluator, "MAX_SAMPLES", 50)
    report = quantise_plainly(lstm(0.0), to_npz(x=record(80))).report
    assert report.evaluation.samples == 50
    assert "c.npz: the loss was measured on 50 of its 80 calls" in report.warnings


@pytest.mark.parametrize("lengths", [[50, 30_000], [30_000, 50], [10, 3000] * 3, [100] * 99])
def test_a_shortened_folder_keeps_its_longest_file_and_its_budget(lengths: list[int]) -> None:
    files = [[number] * length for number, length in enumerate(lengths)]
    calls = np.arange(sum(lengths))
    whole = playback.Playback(None, files, calls, Samples(np.concatenate(files), None), work=1)
    short, _ = whole.shorten(4000)
    assert short.length == 4000
    assert max(map(len, short.files)) >= min(max(lengths), 2000)
    assert short.judged.samples == np.concatenate(short.files).tolist()
    assert short.files[-1][0] >= 0.9 * (len(lengths) - 1)


def test_rows_that_are_no_recording_get_a_warning() -> None:
    x = record(40)
    report = quantise_plainly(lstm(0.0), to_npz(x=x, a=x, b=x)).report
    assert Code.ROWS_ARE_NO_RECORDING() in report.warnings


@pytest.mark.slow
@pytest.mark.parametrize(("forget_bias", "races"), [(0.0, False), (LONG_MEMORY, True)])
def test_int8_weights_race_only_if_int8_drifts(forget_bias: float, races: bool, tmp_path: Path):
    (path := tmp_path / "lstm.onnx").write_bytes(lstm(forget_bias))
    x = record(300)
    module = tinymlaas.compile(
        path, "host", tmp_path, compiler="native", state="auto", calibration=x, int8=True
    )
    assert any(each.int8_weights for each in module.result.candidates) == races
    wanted = play_original(path.read_bytes(), x)[0]
    got = np.ravel(module.predict(x, sequence=True))
    measured = np.sqrt(np.mean((got - wanted) ** 2)) / wanted.std()
    (stated,) = module.result.quantisation.evaluation.metrics
    assert stated.noise.value == pytest.approx(measured, rel=0.05)
    assert measured < 0.25
