"""int8 weights keep every input of a model into which a scaler was folded."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.graphs.single_graphs import tflite
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import Module
from tests.support.quantise.uneven_inputs import INPUTS, STANDARD, make_model
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.prepare.quantise.int8_weights import round_weights
from tinymlaas.prepare.quantise.source_model import read_float_model
from tinymlaas.prepare.quantise.typical_inputs import infer_input_ranges
from tinymlaas.workers.build.models.rounding_estimate import round_and_check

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
    return round_and_check(*read_float_model(model, "model", {})).warnings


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


def make_windowed_model(mean, deviation, form: str) -> bytes:
    """Return a network for windows of 20 readings, whose scaler lies where `form` says."""
    n = Net(1, 20, INPUTS)
    weights = n.weights(32, INPUTS) / deviation
    bias = 0.1 - weights @ mean
    average = n("ReduceMean", "x", axes=[1], keepdims=0)
    first, others = n("Split", average, np.int64([16, INPUTS - 16]), axis=1, results=2)
    match form:
        case "average":
            y = n("Gemm", average, weights, bias, transB=1)
        case "maximum":
            y = n("Gemm", n("ReduceMax", "x", axes=[1], keepdims=0), weights, bias, transB=1)
        case "concatenation":
            y = n("Gemm", n("Concat", first, others, axis=1), weights, bias, transB=1)
        case "beside a hidden layer":
            hidden = n("Tanh", n.dense(n("Sub", others, mean[16:]), INPUTS - 16, INPUTS - 16))
            weights[:, 16:] = n.weights(32, INPUTS - 16)
            bias = 0.1 - weights[:, :16] @ mean[:16]
            y = n("Gemm", n("Concat", first, hidden, axis=1), weights, bias, transB=1)
        case "flattened":
            y = n("Gemm", n("Flatten", "x"), np.tile(weights, 20) / 20, bias, transB=1)
        case "normalised after the layer":
            ones = np.ones(32)
            product = n("Gemm", average, weights, 0 * ones, transB=1)
            y = n("BatchNormalization", product, ones, 0 * ones, -bias, ones)
        case "two branches":
            parts = n("MatMul", first, weights[:, :16].T), n("MatMul", others, weights[:, 16:].T)
            y = n("Add", n("Add", *parts), bias)
        case _:
            product = n("MatMul", n("Transpose", "x", perm=[1, 0, 2]), weights.T)
            y = n("Add", n("ReduceMean", product, axes=[0], keepdims=0), bias)
    return n.model(n.dense(n("Relu", y), 16, 32))


@pytest.mark.wide(every=5)
@pytest.mark.parametrize("units", ["pascal", "kelvin", "tesla", "converter counts"])
@pytest.mark.parametrize(
    "form",
    [
        *("average", "maximum", "concatenation", "beside a hidden layer", "flattened"),
        *("normalised after the layer", "two branches", "averaged after the layer"),
    ],
)
def test_every_input_keeps_its_effect_wherever_the_scaler_lies(form, units):
    mean, deviation = UNITS[units]
    model = make_windowed_model(mean, deviation, form)
    noise = np.random.default_rng(2).normal(0, 0.5, (100, 20, INPUTS))
    samples = to_samples(mean + deviation * (STANDARD[:100, None] + noise))
    rounded = round_and_check(*read_float_model(model, "model", {}))
    expected = np.array([*map(open_reference(model, rounded.summary.format).run, samples)])
    errors = [*map(rounded.open_runtime().run, samples)] - expected
    assert np.sqrt(np.mean(errors**2) / expected.var(axis=0).mean()) < 0.03
    assert not any(map(Code.INT8_WEIGHTS_HARM.matches, rounded.warnings))


@pytest.mark.wide("tflite")
@pytest.mark.parametrize("form", ["LSTM", "tflite"])
def test_module_has_a_layer_in_float_if_its_offsets_cannot_be_told(form, tmp_path):
    mean = 100 * STANDARD[0]  # more offsets than the bias has elements
    weights = np.random.default_rng(1).normal(0, INPUTS**-0.5, (32, INPUTS))
    last_weights = np.random.default_rng(2).normal(0, 0.2, (40, 32))
    if form == "tflite":
        t = tflite()
        x = t.input([1, INPUTS])
        y = t("TANH", t("FULLY_CONNECTED", x, weights, -weights @ mean, table="FullyConnected"))
        t.graph.outputs = [
            t("FULLY_CONNECTED", y, last_weights, np.zeros(40), table="FullyConnected")
        ]
        model = t.graph.file()
    else:
        n = Net(1, INPUTS)
        x = n("Reshape", "x", np.int64([1, 1, INPUTS]))
        biases = np.append(-weights @ mean, np.zeros(32))[None]
        y = n("LSTM", x, weights[None], n.weights(1, 32, 8), biases, hidden_size=8)
        y = n("Tanh", n("MatMul", y, n.weights(8, 32)))
        model = n.model(n("MatMul", y, last_weights.T))
    rounded = round_and_check(*read_float_model(model, "model", {}))
    (note,) = rounded.warnings
    assert Code.LAYERS_STAY_FLOAT.matches(note)
    samples = to_samples(mean + STANDARD[:50])
    expected = np.array([*map(open_reference(model, rounded.summary.format).run, samples)])
    errors = [*map(Module(rounded.model, tmp_path).run, samples)] - expected
    assert np.sqrt(np.mean(errors**2) / expected.var(axis=0).mean()) < 0.015
    for_updates = round_and_check(*read_float_model(model, "model", {}), updatable=True)
    assert Code.INT8_WEIGHTS_HARM.matches(for_updates.warnings[-1])


def test_units_of_a_long_recurrent_layer_are_inferred_from_its_first_step():
    mean, deviation = UNITS["pascal"]
    n = Net(1000, 1, INPUTS)
    weights = n.weights(128, INPUTS) / deviation
    biases = np.append(-weights @ mean, np.zeros(128))[None]
    y = n("LSTM", "x", weights[None], n.weights(1, 128, 32), biases, hidden_size=32)
    static, _ = read_float_model(n.model(n("Relu", y)), "model", {})
    (input_range,) = infer_input_ranges(static, ModelFormat.ONNX).values()
    assert np.abs((input_range.mean - mean) / deviation).max() < 1
    assert np.abs(np.log2(input_range.deviation / deviation)).max() < 1
