"""On flat and silent inputs a module answers as TFLM does, or the user is told."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from benchmarks.planted_faults import make_native_job, without_sandbox
from tests.fuzz.graphs.test_graph_regressions import tflite
from tests.support.retrained_models import WIDTH, stretching
from tests.unit.compiler.operators.running import Oracle
from tests.unit.compiler.stream.running import Module
from tinymlaas.compiler import pipeline
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.graph import from_tflite
from tinymlaas.graph.saturation import SATURATES, mark_saturating_operators
from tinymlaas.models.summary import inspect
from tinymlaas.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.workers.build.output_verification import OutputMismatch, Verdict, Verifier
from tinymlaas.workers.build.reference_outputs import make_reference
from tinymlaas.workers.build.stream_inspection import add_stream_summary

SHAPE = (1, 2, 2, 8)
NOT_FINITE = -1000
STRIDES = {"strideH": 1, "strideW": 1}
POOL = {"table": "Pool2D", "filterHeight": 2, "filterWidth": 2, **STRIDES}


def binary(n, op: str, *operands, **options) -> str:
    return n(op.upper(), *operands, table=op, **options)


def log(n, x: str) -> str:
    return n("LOG", n("ABS", x))


def reduce(n, op: str, x: str) -> str:
    return n(op, x, [3], table="Reducer", keepDims=True)


def make_model(build) -> bytes:
    n = tflite()
    n.graph.outputs = [build(n, n.input(SHAPE))]
    return n.graph.file()


MODELS = {
    "reciprocal": lambda n, x: binary(n, "Div", -1.0, x),
    "fused ReLU": lambda n, x: binary(n, "Div", 1.0, x, fusedActivationFunction=1),
    "zero constant": lambda n, x: binary(n, "Div", n("COS", x), np.arange(8.0)),
    "decibels": lambda n, x: binary(n, "Mul", log(n, x), 20.0),
    "below the peak": lambda n, x: binary(n, "Sub", y := log(n, x), reduce(n, "REDUCE_MAX", y)),
    "least gain": lambda n, x: reduce(n, "REDUCE_MIN", n("RSQRT", n("SQUARE", x))),
    "softplus": lambda n, x: n("LOG", binary(n, "Add", n("EXP", x), 1.0)),
    "mask": lambda n, x: binary(n, "Add", x, [0, -np.inf] * 4),
    "max pool": lambda n, x: n("MAX_POOL_2D", log(n, x), **POOL),
    "average pool": lambda n, x: n("AVERAGE_POOL_2D", log(n, x), **POOL),
    "convolution": lambda n, x: n(
        "CONV_2D", log(n, x), np.ones((4, 1, 1, 8)), np.ones(4), table="Conv2D", **STRIDES
    ),
    "dense": lambda n, x: n(
        "FULLY_CONNECTED", log(n, x), np.ones((4, 32)), np.ones(4), table="FullyConnected"
    ),
    "a mean stays infinite": lambda n, x: reduce(n, "MEAN", log(n, x)),
    "a ReLU stays infinite": lambda n, x: n("RELU", n("NEG", log(n, x))),
}


@pytest.mark.parametrize("kind", MODELS)
def test_floats_stop_at_the_largest_one_where_those_of_tflm_do(kind, tmp_path):
    model = make_model(MODELS[kind])
    module = Module(model, tmp_path)
    for level in (0, 3, 100):
        x = [np.full(SHAPE, level, "f4")]
        np.testing.assert_allclose(module.run(x)[0], Oracle(model).run(x, 1)[0], rtol=1e-5)


@pytest.mark.parametrize(("guard", "clamped"), [(1e-6, []), (0.0, ["MUL"]), (-1.0, ["MUL"])])
def test_only_layers_that_an_infinity_can_reach_pay_for_a_clamp(guard, clamped):
    def normalise(n, x):
        power = binary(n, "Add", reduce(n, "MEAN", binary(n, "Mul", x, x)), guard)
        return binary(n, "Sub", n("TANH", binary(n, "Mul", x, n("RSQRT", power))), 1.0)

    graph = from_tflite.read(make_model(normalise))
    mark_saturating_operators(graph)
    assert [each.name for each in graph.operators if each.option(SATURATES)] == clamped


def test_state_recovers_from_a_division_by_zero(tmp_path):
    n = tflite()
    gain = binary(n, "Mul", binary(n, "Div", 1.0, n.input([1, 3])), 0.125)
    total = binary(n, "Add", n.input([1, 3]), gain)
    n.graph.outputs = [n("NEG", total), total]
    found = inspect(n.graph.file(), "model")
    state = {found.summary.inputs[1].name: found.summary.outputs[1].name}
    module = Module(found.model, tmp_path, state=state)
    files = ModelFiles(add_stream_summary(found, StreamRequest(state=state)).summary, found.model)
    reference = RuntimeFactory(files, []).open_standard()
    for level, answer in ((1, -0.125), (1, -0.25), (0, np.nan), (1, -0.125)):
        x = [np.full((1, 3), level, "f4")]
        np.testing.assert_array_equal(module.run(x, 0 if level else NOT_FINITE)[0], answer)
        np.testing.assert_array_equal(reference.run(x)[0], answer)


def verify(model: bytes, folder, *, gain: float = 1.0) -> Verdict:
    """Verify the module of a `model`, whose outputs are multiplied by `gain`."""
    found = inspect(model, "model")
    files = ModelFiles(found.summary, found.model)
    module = Module(model, folder)
    verifier = Verifier(make_native_job(files, {}), files, None, False, folder, "host", print)
    with without_sandbox():
        reference = make_reference(files)
        outputs = [[gain * module.run(each)[0]] for each in reference.samples]
        return verifier.verify_generated_inputs(reference, outputs)


def test_contrast_stretch_is_verified_on_flat_inputs(tmp_path):
    verdict = verify(stretching(1), tmp_path)
    assert not verdict.golden.inputs[0][3].any()
    assert not verdict.coverage.remarks


@pytest.mark.parametrize("kind", ["stretch", "decibels"])
def test_module_without_clamps_fails(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(pipeline, "mark_saturating_operators", lambda *_, **__: None)
    with pytest.raises(OutputMismatch, match="NaN or infinity on host"):
        verify(stretching(1) if kind == "stretch" else make_model(MODELS[kind]), tmp_path)


def test_largest_float_is_not_stored_for_the_self_test(tmp_path):
    assert np.abs(verify(make_model(MODELS["decibels"]), tmp_path).golden.outputs[0]).max() < 1e3


def test_nan_that_the_reference_drops_is_inconclusive_and_noted(tmp_path):
    def pool_after_gain_control(n, x):
        scaled = binary(n, "Div", x, reduce(n, "REDUCE_MAX", n("ABS", x)))
        return n("TANH", n("MAX_POOL_2D", scaled, **POOL))

    model = make_model(pool_after_gain_control)
    verdict = verify(model, tmp_path)
    assert verdict.coverage.inconclusive
    assert "the module answers with NaN" in " ".join(verdict.coverage.remarks)
    assert np.isfinite(verdict.golden.outputs[0]).all()
    for gain in (1.01, np.nan):
        with pytest.raises(OutputMismatch):
            verify(model, tmp_path, gain=gain)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "compiler"), [("rpi-pico", "native"), ("nucleo-n657x0-q", "native"), ("host", "tvm")]
)
def test_compiled_module_answers_flat_samples_as_tflm_does(board, compiler, tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    path = tmp_path / "net.tflite"
    path.write_bytes(stretching(1))
    rows = np.outer([0, 5, -0.1], np.ones(WIDTH)).astype("f4")
    module = tinymlaas.compile(path, board, tmp_path, compiler=compiler, first=True, data=rows)
    wanted = [Oracle(stretching(1)).run([row[None]], 1)[0][0] for row in rows]
    np.testing.assert_allclose(np.reshape(module.predict(rows), (3, 3)), wanted, atol=1e-5)
