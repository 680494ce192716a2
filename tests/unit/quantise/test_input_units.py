"""int8 weights keep every input of a model into which a scaler was folded."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.graphs.test_graph_regressions import tflite
from tests.unit.compiler.onnx_networks import Net
from tests.unit.compiler.stream.running import Module
from tinymlaas.contract.codes import Code
from tinymlaas.models.reference import open_reference
from tinymlaas.quantise.int8_weights import round_weights
from tinymlaas.quantise.source_model import read_float_model
from tinymlaas.workers.build.models.rounding_estimate import warn_of_rounding_loss

INPUTS = 48
RANDOM = np.random.default_rng(7)
STANDARD = RANDOM.normal(size=(300, INPUTS))
FIRST = np.eye(INPUTS)[0]
SPREAD = np.geomspace(1e-3, 1e3, INPUTS)
# The mean and the deviation of each input.
UNITS = {
    "standard": (0 * FIRST, 1 + 0 * FIRST),
    "pascal": (101_325 * FIRST, 1 + 299 * FIRST),
    "kelvin": (293 * FIRST, 1 + FIRST),
    "tesla": (0 * FIRST, 1 - 0.999_99 * FIRST),
    "converter counts": (2048 + 0 * FIRST, 20 + 0 * FIRST),
    "a million apart": (2 * SPREAD, SPREAD),
}


def make_model(mean, deviation, form: str = "Gemm") -> bytes:
    weights = np.random.default_rng(1).normal(0, INPUTS**-0.5, (32, INPUTS)) / deviation
    bias = 0.1 - weights @ mean
    if form == "tflite":
        t = tflite()
        y = t("FULLY_CONNECTED", t.input([1, INPUTS]), weights, bias, table="FullyConnected")
        t.graph.outputs = [t("TANH", y)]
        return t.graph.file()
    n = Net(1, INPUTS)
    if form == "LSTM":
        x = n("Reshape", "x", np.int64([1, 1, INPUTS]))
        biases = np.append(bias, 0 * bias)[None]
        return n.model(n("LSTM", x, weights[None], n.weights(1, 32, 8), biases, hidden_size=8))
    if form == "linear":
        return n.model(n("Gemm", "x", weights, bias, transB=1))
    if form == "MatMul":
        return n.model(n("Relu", n("Add", bias, n("MatMul", "x", weights.T))))
    return n.model(n("Relu", n("Gemm", "x", weights, bias, transB=1)))


def to_samples(rows: np.ndarray) -> list[list[np.ndarray]]:
    return [[row[None].astype("f4")] for row in rows]


def measure_error(model: bytes, rows, calibration=(), folder=None) -> float:
    """Return the RMS error of the rounded model, or its module, against the answers' deviation."""
    rounded = round_weights(*read_float_model(model, "model", {}), to_samples(calibration))
    runner = Module(rounded.model, folder) if folder else rounded.open_runtime()
    wanted = np.array([*map(open_reference(model, rounded.summary.format).run, to_samples(rows))])
    errors = [*map(runner.run, to_samples(rows))] - wanted
    return np.sqrt(np.mean(errors**2) / wanted.var(axis=0).mean())


def find_warnings(model: bytes) -> tuple[str, ...]:
    static, boundary = read_float_model(model, "model", {})
    return warn_of_rounding_loss(static, round_weights(static, boundary))


@pytest.mark.parametrize("units", UNITS)
def test_any_units_cost_little_with_or_without_samples(units):
    mean, deviation = UNITS[units]
    model = make_model(mean, deviation)
    rows = mean + deviation * STANDARD
    assert measure_error(model, rows[:100]) < 0.015
    assert measure_error(model, rows[:100], rows[100:]) < 0.015
    assert not find_warnings(model)


@pytest.mark.parametrize("form", ["MatMul", "linear", "LSTM", "tflite"])
def test_module_keeps_a_pressure_in_pascal(form, tmp_path):
    mean, deviation = UNITS["pascal"]
    rows = mean + deviation * STANDARD[:50]
    assert measure_error(make_model(mean, deviation, form), rows, folder=tmp_path) < 0.015


@pytest.mark.parametrize("gravity", [10, 10 * np.sign(STANDARD[100:, :1])], ids=["still", "turned"])
def test_samples_at_rest_are_no_worse_than_none(gravity):
    model = make_model(*UNITS["standard"])
    at_rest = 0.01 * STANDARD[100:] + gravity * FIRST
    in_motion = STANDARD[:100]
    assert measure_error(model, in_motion, at_rest) < 1.1 * measure_error(model, in_motion)


def test_intercept_of_a_regression_is_not_taken_for_an_offset():
    n = Net(1, INPUTS)
    model = n.model(n("Gemm", "x", n.weights(8, INPUTS), np.full(8, 1013.0), transB=1))
    assert measure_error(model, STANDARD) < 0.015


@pytest.mark.parametrize("outputs", [1, 2, 4, 10])
def test_weights_that_are_small_by_chance_get_no_factors_and_no_warning(outputs):
    n = Net(1, 400)
    model = n.model(n.dense("x", outputs, 400))
    assert b"input_factors" not in round_weights(*read_float_model(model, "model", {})).model
    assert not find_warnings(model)


def test_harm_that_remains_is_stated_and_samples_remove_it():
    mean = 100 * STANDARD[0]  # more offsets than the bias has elements
    model = make_model(mean, 1.0)
    (warning,) = find_warnings(model)
    assert Code.INT8_WEIGHTS_HARM.matches(warning)
    assert 0.5 < warning.fields["share"] / measure_error(model, mean + STANDARD) < 2
    assert measure_error(model, mean + STANDARD[:100], mean + STANDARD[100:]) < 0.015
