"""int8 weights suit loud and quiet inputs in each kind of layer, and samples improve them."""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators import options
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.stream.running import M4, Module
from tests.support.quantise.uneven_inputs import EVEN, LOUDNESS, W
from tests.support.updatable import stored_layout
from tests.unit.prepare.quantise.weight_sizes import count_weight_bytes
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.codes import Code
from tinymlaas.data.samples import encode_npz
from tinymlaas.models.graph import to_tflite
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.int8_weights import round_rows, split_rounded_rows
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.prepare.quantise.fitted_weights import FittedWeights
from tinymlaas.prepare.quantise.int8_weights import round_weights
from tinymlaas.prepare.quantise.source_model import read_float_model
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise
from tinymlaas.workers.compilers.native.compile_model import build, encode_model


def onnx_layer(shape, operator, *inputs, **attributes) -> bytes:
    n = Net(*shape)
    return n.model(n(operator, *inputs, **attributes))


def onnx_lstm() -> bytes:
    return onnx_layer((3, 1, 48), "LSTM", "x", W[None], EVEN[None, :, :16], hidden_size=16)


def tflite_layer(kind: str) -> bytes:
    m = Model()

    def constant(data) -> int:
        return m.add(T(data.shape, "float32", data=data))

    x = m.input(T((1, 48, 2) if kind == "BATCH_MATMUL" else (1, 2, 48), "float32"))
    if kind == "BATCH_MATMUL":
        y = m.op(kind, (constant(W), x), T((1, 64, 2), "float32"), options.BatchMatMulOptions(0, 0))
    elif kind == "FULLY_CONNECTED":
        y = m.op(
            kind, (x, constant(W), -1), T((2, 64), "float32"), options.FullyConnectedOptions(0)
        )
    else:
        inputs = [x, *map(constant, np.split(W, 4) + np.split(EVEN[:, :16], 4)), -1, -1, -1]
        inputs += [*map(constant, EVEN[:4, :16]), -1, -1]
        inputs += [m.add(T((1, 16), "float32", variable=True)) for _ in range(2)] + [-1] * 4
        how = options.UnidirectionalSequenceLSTMOptions(4, 10.0)
        y = m.op(kind, inputs, T((1, 2, 16), "float32"), how)
    m.outputs.append(y)
    return m.to_bytes()


LAYERS = {
    "dense": partial(onnx_layer, (1, 48), "MatMul", "x", W.T),
    "transposed input": partial(onnx_layer, (48, 2), "Gemm", "x", W.T, transA=1),
    "pointwise": partial(onnx_layer, (1, 48, 2, 3), "Conv", "x", W[:, :, None, None]),
    "left": partial(onnx_layer, (2, 48, 3), "MatMul", W, "x"),
    "left of a vector": partial(onnx_layer, (48,), "MatMul", W, "x"),
    "left in Gemm": partial(
        onnx_layer, (2, 48), "Gemm", W.T, "x", EVEN[:, :1], transA=1, transB=1, alpha=0.5, beta=2.0
    ),
    "lstm": onnx_lstm,
    "tflite loop": lambda: to_tflite.write(translate(onnx_lstm())),
    "tflite dense": partial(tflite_layer, "FULLY_CONNECTED"),
    "tflite left": partial(tflite_layer, "BATCH_MATMUL"),
    "tflite lstm": partial(tflite_layer, "UNIDIRECTIONAL_SEQUENCE_LSTM"),
}


def draw_spectra(count: int, *shape: int) -> np.ndarray:
    loudness = LOUDNESS.reshape([size if size == 48 else 1 for size in shape])
    return (np.random.default_rng(count).normal(size=(count, *shape)) * loudness).astype("f4")


@pytest.mark.parametrize("kind", LAYERS)
def test_factors_cut_the_error_of_a_layer_on_a_spectrum(kind, tmp_path):
    found = inspect(model := LAYERS[kind](), "model")
    calibration, test = (
        [[x] for x in draw_spectra(n, *found.summary.inputs[0].shape)] for n in (100, 30)
    )
    expected = np.array([*map(open_reference(model, found.format).run, test)])

    def measure_error(runner) -> float:
        return np.sqrt(np.mean(([*map(runner.run, test)] - expected) ** 2)) / expected.std()

    round_with = partial(round_weights, *read_float_model(model, "model", {}))
    fitted = round_with(calibration)
    if "left" not in kind:  # which stays float without factors
        assert measure_error(round_with(input_factors=False).open_runtime()) > 0.2
    assert measure_error(round_with().open_runtime()) < 0.015
    assert measure_error(fitted.open_runtime()) < 0.015
    assert measure_error(Module(fitted.model, tmp_path)) < 0.015
    assert count_weight_bytes(fitted.model) < 0.4 * count_weight_bytes(model)

    # An updatable module that was made without samples has room for the factors.
    first, later = (round_with(samples, updatable=True) for samples in ((), calibration))
    built = build(
        first.model, "m", M4, Switches(updatable=True), fmt=found.format, summary=first.summary
    )
    assert encode_model(stored_layout(built), later.model, found.format, later.summary)


@pytest.mark.parametrize("kind", LAYERS)
def test_samples_cut_the_error_further_in_each_kind_of_layer(kind):
    found = inspect(model := LAYERS[kind](), "model")
    shape = found.summary.inputs[0].shape
    axis = shape.index(48)
    mixing = np.random.default_rng(2).normal(size=(130, *np.delete(shape, axis), 4))
    correlated = np.moveaxis(mixing @ draw_spectra(4, 48) / 2, -1, axis + 1).astype("f4")
    calibration = [[x] for x in correlated[:100]]
    test = [[x] for x in correlated[100:]]
    expected = np.array([*map(open_reference(model, found.format).run, test)])

    def measure_error(samples) -> float:
        runtime = round_weights(*read_float_model(model, "model", {}), samples).open_runtime()
        return np.std([*map(runtime.run, test)] - expected)

    assert measure_error(calibration) < 0.7 * measure_error(())


def test_samples_give_factors_for_a_loudness_that_the_weights_leave_in_doubt():
    loudness = LOUDNESS**0.15
    rows = (EVEN / loudness).astype("f4")
    x = np.random.default_rng(1).normal(size=(60, 48)) * loudness
    for samples, count in ((x[:0], 0), (x, 1)):
        fitted = FittedWeights()
        fitted.add(rows, samples)
        assert len(fitted.factors) == count


def test_updatable_module_that_needs_no_factors_has_room_for_later_ones():
    models = (onnx_layer((1, 48), "MatMul", "x", weights.T) for weights in (EVEN, W))
    first, later = (round_weights(*read_float_model(x, "m", {}), updatable=True) for x in models)
    format = first.summary.format
    built = build(first.model, "m", M4, Switches(updatable=True), fmt=format, summary=first.summary)
    assert encode_model(stored_layout(built), later.model, format, later.summary)


def test_correlated_inputs_of_one_loudness_get_better_rounding_and_no_factors():
    rng = np.random.default_rng(1)
    x = rng.normal(size=(400, 8)) @ rng.choice([-1, 1], (8, 48))
    rows = (EVEN * (rng.random(EVEN.shape) < 0.9)).astype("f4")
    fitted = FittedWeights()
    fitted.add(rows, x[:200])
    assert not fitted.factors
    assert not split_rounded_rows(fitted.round(rows))[0][rows == 0].any()
    ours, plain = (np.std(x[200:] @ (f(rows) - rows).T) for f in (fitted.round, round_rows))
    assert ours < 0.7 * plain


def test_inputs_that_are_silent_in_the_samples_keep_their_weights():
    x = draw_spectra(100, 1, 48)
    model = read_float_model(LAYERS["dense"](), "model", {})
    runtime = round_weights(*model, [[row * (np.arange(48) % 3 > 0)] for row in x]).open_runtime()
    assert np.std([runtime.run([row])[0] for row in x] - x @ W.T) < 0.02 * np.std(x @ W.T)


def test_test_data_does_not_shape_the_model_but_shows_that_calibration_would_help(tmp_path):
    model = LAYERS["dense"]()
    samples = encode_npz(EVEN.reshape(-1, 4)[:200].astype("f4") @ draw_spectra(4, 48))
    request = partial(
        QuantisationRequest,
        model,
        "model",
        samples,
        "x",
        options={"int8_weights": True},
        input_factors=True,
    )
    judged = quantise(request(calibration_is_test_data=True), tmp_path)
    assert judged.model == round_weights(*read_float_model(model, "model", {})).model
    assert any(map(Code.CALIBRATION_WOULD_HELP.matches, judged.report.warnings))
    assert request(calibration_is_test_data=True).to_task() != request().to_task()
    fitted = quantise(request(), tmp_path).report
    assert (judged.report.fitted_layers, fitted.fitted_layers) == (0, 1)
    assert fitted.origins == {"Mul 0": "MatMul0_0", "MatMul 1": "MatMul0_0"}
