"""Which weights ``--int8-weights`` rounds, and how."""

from __future__ import annotations

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.compiler import rounded_networks
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.options import (
    FullyConnectedOptions,
    UnidirectionalSequenceLSTMOptions,
)
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.stream.running import Module
from tests.support.graph.from_onnx.exported_models import without_shapes
from tests.unit.prepare.quantise.weight_sizes import count_weight_bytes
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.data.samples import encode_npz
from tinymlaas.models.int8_weights import change_matrices, round_rows
from tinymlaas.models.reference import open_reference
from tinymlaas.prepare.quantise.int8_weights import round_weights
from tinymlaas.prepare.quantise.source_model import read_float_model
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise


def test_rounding_keeps_zeros_and_the_sum_of_each_row():
    rows = np.random.default_rng(0).normal(size=(50, 300)).astype(np.float32)
    rows[:, ::3] = 0
    scales = np.abs(rows).max(axis=1, keepdims=True) / 127
    steps = round_rows(rows) / scales
    assert np.abs(steps - np.rint(steps).clip(-127, 127)).max() < 1e-4
    assert np.abs(steps - rows / scales).max() < 0.7
    assert np.abs((steps - rows / scales).sum(axis=1)).max() < 0.501
    assert not steps[:, ::3].any()


def test_narrow_layers_and_filter_banks_stay_float():
    n = Net(1, 8)
    model = n.model(n("MatMul", n.dense("x", 64, 8), np.abs(n.weights(64, 20))))
    assert change_matrices(model, ModelFormat.ONNX, round_rows) is None


def test_only_a_marked_model_is_stored_as_int8():
    model = rounded_networks.cell()
    unmarked = change_matrices(model, ModelFormat.ONNX, round_rows)
    assert count_weight_bytes(unmarked) == count_weight_bytes(model)
    marked = rounded_networks.with_int8_weights(model)
    assert count_weight_bytes(marked) < 0.35 * count_weight_bytes(model)


@pytest.mark.parametrize("dtype", ["float32", "float16"])
def test_tflite_layers_that_share_weights_are_rounded_and_stored_once(dtype):
    m = Model()
    data = np.random.default_rng(0).normal(0, 0.1, (64, 64)).astype(dtype)
    weights = m.add(T(data.shape, dtype, data=data))
    if dtype == "float16":
        weights = m.op("DEQUANTIZE", (weights,), T(data.shape, "float32"))
    x = m.input(T((1, 64), "float32"))
    for _ in range(2):
        x = m.op("FULLY_CONNECTED", (x, weights, -1), m.tensors[x], FullyConnectedOptions(0))
    m.outputs.append(x)
    rounded = rounded_networks.with_int8_weights(m.to_bytes())
    given = np.linspace(-1, 1, 64, dtype=np.float32)[None]
    (got,) = open_reference(rounded, ModelFormat.TFLITE).run([given])
    assert 1e-4 < np.abs(got - given @ data.T @ data.T).max() < 0.02
    assert count_weight_bytes(rounded) < 1.3 * data.size


@pytest.mark.parametrize("form", ModelFormat)
def test_the_stated_loss_includes_the_rounding_of_inputs_in_unlike_units(form, tmp_path):
    n = Net(1, 20)
    weights = n.weights(16, 20) * np.r_[0, np.ones(19)]
    model = n.model(n("Gemm", "x", weights, transB=1))
    if form is ModelFormat.TFLITE:
        m = Model()
        inputs = m.input(T((1, 20), "float32")), m.add(T((16, 20), "float32", data=weights)), -1
        result = T((1, 16), "float32")
        m.outputs.append(m.op("FULLY_CONNECTED", inputs, result, FullyConnectedOptions(0)))
        model = m.to_bytes()
    rows = np.random.default_rng(0).normal(size=(100, 20)).astype(np.float32)
    rows[:, 0] += 101_325  # a pressure
    made = quantise(
        QuantisationRequest(model, "model", encode_npz(rows), "x", options={"int8_weights": True}),
        tmp_path,
    )
    module = Module(made.model, tmp_path)
    errors = [module.run([x[None]])[0] - weights @ x for x in rows]
    (stated,) = made.report.errors
    assert stated.max_error * stated.range == pytest.approx(np.abs(errors).max(), rel=0.1)
    assert any("int8 weights damage" in each for each in made.report.warnings)


def test_a_warning_says_if_most_weights_stay_float():
    n = Net(1, 64, 3)
    model = n.model(n.dense(n("Flatten", n.conv("x", 64, 64, 3)), 4, 64))
    rounded = round_weights(*read_float_model(model, "model", {}))
    assert rounded.warnings == (Code.FEW_INT8_WEIGHTS(share=0.02),)


def test_weights_that_a_loop_carries_are_rounded():
    types = {"i": TensorProto.INT64, "go": TensorProto.BOOL, "on": TensorProto.BOOL}
    ends = [
        [
            helper.make_tensor_value_info(
                x, types.get(x, TensorProto.FLOAT), () if x in types else None
            )
            for x in names
        ]
        for names in (("i", "go", "h", "w"), ("on", "g", "v"))
    ]
    nodes = [helper.make_node("Identity", [x], [y]) for x, y in (("go", "on"), ("w", "v"))]
    body = helper.make_graph([*nodes, helper.make_node("MatMul", ["h", "w"], ["g"])], "body", *ends)
    n = Net(1, 32)
    weights = n.weights(32, 32)
    result, _ = n("Loop", 2, True, "x", weights, body=body, results=2)
    rounded = round_weights(*read_float_model(without_shapes(n, result), "model", {}))
    given = np.linspace(-1, 1, 32, dtype=np.float32)[None]
    (got,) = rounded.open_runtime().run([given])
    assert 1e-3 < np.abs(got - given @ weights @ weights).max() < 0.05


@pytest.mark.slow
def test_a_fused_lstm_is_judged_with_the_state_in_its_variables(tmp_path):
    m = Model()
    rng = np.random.default_rng(0)
    shapes = [(16, 16)] * 8 + [None] * 3 + [(16,)] * 4 + [None] * 2
    inputs = [m.input(T((1, 1, 16), "float32"))]
    inputs += [m.add(T(s, "float32", data=rng.normal(0, 0.3, s))) if s else -1 for s in shapes]
    inputs += [m.add(T((1, 16), "float32", variable=True)) for _ in range(2)] + [-1] * 4
    options = UnidirectionalSequenceLSTMOptions(4, 0.8)
    m.outputs.append(m.op("UNIDIRECTIONAL_SEQUENCE_LSTM", inputs, m.tensors[inputs[0]], options))
    recording = rng.normal(size=(1200, 1, 16)).astype(np.float32)
    np.savez(tmp_path / "x.npz", x=recording)
    samples = (tmp_path / "x.npz").read_bytes()
    made = quantise(
        QuantisationRequest(
            m.to_bytes(), "model", samples, "x.npz", options={"int8_weights": True}
        ),
        tmp_path,
    )
    original = Oracle(m.to_bytes())
    rounded = Oracle(made.model)
    errors = [original.run([x[None]], 1)[0] - rounded.run([x[None]], 1)[0] for x in recording]
    assert (made.report.samples, made.report.evaluation.with_state) == (1200, True)
    (stated,) = made.report.errors
    assert stated.max_error * stated.range == pytest.approx(np.abs(errors).max(), rel=0.01)
    assert count_weight_bytes(made.model) < 0.4 * count_weight_bytes(m.to_bytes())
