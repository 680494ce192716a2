"""On flat and silent inputs a module answers as TFLM does, or the user is told."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tests.fuzz.graphs.single_graphs import tflite
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.stream.running import Module
from tests.support.faults.planted_faults import make_native_job, without_sandbox
from tests.support.retrained_models import WIDTH, stretching
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.compiler import pipeline
from tinymlaas.contract.compiler_names import WEIGHTS_BLOCK
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.graph import from_tflite, to_tflite
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.graph.saturation import SATURATES, mark_saturating_operators
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.module.verify.reference.singularities import Singularity, find_singularities
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.build.verification.output_verification import Verifier
from tinymlaas.workers.build.verification.reference_outputs import (
    make_reference,
    reference_for_user_samples,
)
from tinymlaas.workers.build.verification.undefined_answers import lacks_clamps
from tinymlaas.workers.build.verification.verification_results import (
    OutputMismatch,
    PassedVerification,
)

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


def make_verifier(files: ModelFiles, folder, *, without_clamps: bool = False) -> Verifier:
    job = make_native_job(files, {WEIGHTS_BLOCK: "on"})  # which must excuse nothing by itself
    return Verifier(
        job=job,
        files=files,
        compiler=None,
        exact=False,
        cache=folder,
        machine="host",
        say=print,
        without_clamps=without_clamps,
    )


def verify(
    model: bytes, folder, fault=lambda _, y: y, *, without_clamps: bool = False
) -> PassedVerification:
    """Verify the module of a `model`, whose answer y to the input x becomes ``fault(x, y)``."""
    found = inspect(model, "model")
    files = ModelFiles(found.summary, found.model)
    module = Module(model, folder)
    verifier = make_verifier(files, folder, without_clamps=without_clamps)
    with without_sandbox():
        reference = make_reference(files)
        outputs = [[fault(each[0], module.run(each)[0])] for each in reference.samples]
        return verifier.verify_generated_inputs(reference, outputs)


@pytest.fixture
def no_clamps(monkeypatch):
    """Compile as earlier releases did."""
    monkeypatch.setattr(pipeline, "mark_saturating_operators", lambda *_, **__: None)


def answer_one_if_saturated(_, y):
    return np.where(np.abs(y) > 1e38, 1, y)


def pool_after_gain_control(n, x):
    scaled = binary(n, "Div", x, reduce(n, "REDUCE_MAX", n("ABS", x)))
    return n("TANH", n("MAX_POOL_2D", scaled, **POOL))


def test_contrast_stretch_is_verified_on_flat_inputs(tmp_path):
    verdict = verify(stretching(1), tmp_path)
    assert not verdict.golden.inputs[0][3].any()
    assert not verdict.coverage.remarks


@pytest.mark.parametrize("kind", ["stretch", "decibels"])
def test_module_without_clamps_fails(kind, tmp_path, no_clamps):
    with pytest.raises(OutputMismatch, match="NaN or infinity on host"):
        verify(stretching(1) if kind == "stretch" else make_model(MODELS[kind]), tmp_path)


def test_released_code_may_only_give_what_the_model_gives_without_clamps(tmp_path, no_clamps):
    verdict = verify(stretching(1), tmp_path, without_clamps=True)
    (remark,) = verdict.coverage.remarks
    assert remark.startswith(f"{verdict.coverage.inconclusive} of {verdict.coverage.inputs} test")
    assert "were not compared: for them the code of an earlier release" in remark
    assert not verdict.numerics.bit_exact

    with pytest.raises(OutputMismatch):
        verify(
            make_model(MODELS["reciprocal"]), tmp_path, answer_one_if_saturated, without_clamps=True
        )


def test_wrong_numbers_for_saturated_inputs_fail(tmp_path):
    with pytest.raises(OutputMismatch):
        verify(make_model(MODELS["reciprocal"]), tmp_path, answer_one_if_saturated)


def test_largest_float_in_an_answer_does_not_excuse_its_other_elements(tmp_path):
    model = make_model(MODELS["mask"])
    assert not verify(model, tmp_path).coverage.inconclusive
    with pytest.raises(OutputMismatch):
        verify(model, tmp_path, lambda _, y: y + 1)


def test_overflow_on_every_input_excuses_nothing(tmp_path):
    def mean_of_quotients(n, x):
        mean = reduce(n, "MEAN", MODELS["zero constant"](n, x))
        return binary(n, "Add", x, n("TANH", mean))

    model = make_model(mean_of_quotients)
    assert not verify(model, tmp_path).coverage.inconclusive
    with pytest.raises(OutputMismatch):
        verify(model, tmp_path, lambda x, y: y + np.float32(x.flat[0] < x.flat[1]))


def test_model_of_a_spectrum_is_verified_on_inputs_that_have_a_logarithm(tmp_path):
    model = make_model(lambda n, x: n("TANH", n("MAX_POOL_2D", n("LOG", x), **POOL)))
    verdict = verify(model, tmp_path)
    assert not verdict.coverage.inconclusive
    assert verdict.golden.inputs[0].min() == 0


def test_largest_float_is_not_stored_for_the_self_test(tmp_path):
    assert np.abs(verify(make_model(MODELS["decibels"]), tmp_path).golden.outputs[0]).max() < 1e3


def test_nan_that_the_reference_drops_is_inconclusive_and_noted(tmp_path):
    model = make_model(pool_after_gain_control)
    verdict = verify(model, tmp_path)
    assert verdict.coverage.inconclusive
    assert "the module answers with NaN" in " ".join(verdict.coverage.remarks)
    assert np.isfinite(verdict.golden.outputs[0]).all()
    for fault in (lambda _, y: 1.01 * y, lambda _, y: np.nan * y):
        with pytest.raises(OutputMismatch):
            verify(model, tmp_path, fault)


def test_nan_is_found_in_a_model_whose_loop_has_unread_results():
    n = Net(3, 1, 4)
    x = n("Div", "x", n("Abs", "x"))
    lstm = n.model(n("LSTM", x, n.weights(1, 8, 4), n.weights(1, 8, 2), hidden_size=2))
    found = inspect(to_tflite.write(translate(lstm)), "model")
    assert "WHILE" in {use.name for use in found.summary.operators}
    samples = [[np.full((3, 1, 4), level, "f4")] for level in (1, 0)]
    levels = find_singularities(ModelFiles(found.summary, found.model), samples)
    assert levels == [Singularity.NONE, Singularity.UNDEFINED]


def test_samples_that_are_all_answered_with_nan_do_not_count_as_agreement(tmp_path):
    found = inspect(make_model(pool_after_gain_control), "model")
    files = ModelFiles(found.summary, found.model)
    silence = [np.zeros(SHAPE, "f4")]
    outputs = [Module(found.model, tmp_path).run(silence)]
    with without_sandbox():
        reference = reference_for_user_samples(files, [silence])
        result = make_verifier(files, tmp_path).verify_user_data(
            reference, outputs, reference.golden
        )
    assert result.inconclusive == 1
    assert not result.numerics.bit_exact
    assert "1 of 1 samples were not compared" in " ".join(result.remarks)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "compiler"),
    [("rpi-pico", "native"), ("nucleo-n657x0-q", "native"), ("host", "native")],
)
def test_compiled_module_answers_flat_samples_as_tflm_does(board, compiler, tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    path = tmp_path / "net.tflite"
    path.write_bytes(stretching(1))
    rows = np.outer([0, 5, -0.1], np.ones(WIDTH)).astype("f4")
    module = tinymlaas.compile(path, board, tmp_path, compiler=compiler, first=True, data=rows)
    wanted = [Oracle(stretching(1)).run([row[None]], 1)[0][0] for row in rows]
    np.testing.assert_allclose(np.reshape(module.predict(rows), (3, 3)), wanted, atol=1e-5)


@pytest.mark.slow
def test_new_updatable_module_gets_no_allowance_for_missing_clamps(tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    path = tmp_path / "net.tflite"
    path.write_bytes(stretching(1))
    module = tinymlaas.compile(path, "rpi-pico", tmp_path, first=True, updatable=True)
    path.write_bytes(stretching(2))
    made = make_weights(path, read_archive(module.path.read_bytes()), Options())
    assert "not compared" not in " ".join(made.notes)
    assert not lacks_clamps(read_record(made.module), inspect(stretching(2), "model").summary)
