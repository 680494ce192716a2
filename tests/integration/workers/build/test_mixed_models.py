"""A mixed model is judged in stretches: other float rounding passes, and a wrong step does not.

Modules are compiled from a twin of the model, which has the fault or rounds otherwise.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.faults.faulty_module import FaultyModule
from tests.support.faults.planted_faults import Check, make_native_job, without_sandbox
from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import Misled
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.module.manifest import BY_OUTPUTS, IN_STRETCHES, Level
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.example import build_example
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.replay.archive_run import replay_golden, verify_golden
from tinymlaas.module.verify.run import RunResult
from tinymlaas.storage import keys
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.build.verification import layer_batches
from tinymlaas.workers.build.verification.reference_outputs import make_reference
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler

ROWS = 4
UNITS = 8
INT8_OUTPUT = 8
FLOAT_OUTPUT = 9
LAST_PLACE = 1 - 2.0**-23
STATE = StreamRequest(state={})
WINDOW = StreamRequest(hop=1, axis=1)
slow = pytest.mark.slow


def mixed_tflite(
    gain: float = 1.0, bias: int = 0, *, ties=False, state=False, outputs=(FLOAT_OUTPUT,)
) -> bytes:
    """Float layers, an int8 dense layer and a float output; most elements are floats.

    `gain` is a factor in the float layers. A `bias` of 64 adds half a step to one unit.
    With `ties`, every input beyond 1 lies exactly between two steps.
    """
    shape = (1, ROWS, UNITS)
    weights = np.random.default_rng(0).integers(-60, 61, (UNITS, UNITS), "i1")
    biases = np.int32([bias] + [0] * (UNITS - 1))
    tensors = [
        Tensor(shape),
        Tensor((1,), data=np.float32([1])),
        Tensor(shape),
        Tensor((1,), data=np.float32([gain * (40.5 if ties else 40.2) / 32])),
        Tensor(shape),
        Tensor(shape, "int8", scale=1 / 32),
        Tensor(weights.shape, "int8", weights, 1 / 128),
        Tensor(biases.shape, "int32", biases, 1 / 32 / 128),
        Tensor(shape, "int8", scale=1 / 32),
        Tensor(shape),
    ]
    operators = [
        Op("MINIMUM", [11 if state else 0, 1], [2]),
        Op("MUL", [2, 3], [4], "MulOptions"),
        Op("QUANTIZE", [4], [5]),
        Op("FULLY_CONNECTED", [5, 6, 7], [8], "FullyConnectedOptions", {"keepNumDims": True}),
        Op("DEQUANTIZE", [8], [9]),
    ]
    if FLOAT_OUTPUT not in outputs:
        return build(tensors[:-1], operators[:-1], [0], outputs)
    if not state:
        return build(tensors, operators, [0], outputs)
    tensors += [Tensor(shape, name="state_in"), Tensor(shape), Tensor(shape, name="state_out")]
    operators = [Op("ADD", [0, 10], [11], "AddOptions"), *operators, Op("TANH", [9], [12])]
    return build(tensors, operators, [0, 10], [9, 12])


def mixed_onnx(gain: float = 1.0, bias: int = 0, *, ties=False, state=False) -> bytes:
    """The same as `mixed_tflite`, in the QDQ form."""
    n = Net(1, UNITS)

    def rounded(x: str) -> str:
        return n("DequantizeLinear", n("QuantizeLinear", x, 1 / 32, np.int8(0)), 1 / 32, np.int8(0))

    x = "x"
    if state:
        n.inputs["state"] = (1, UNITS)
        x = n("Add", x, "state")
    x = rounded(n("Mul", n("Min", x, 1.0), gain * (41.5 if ties else 41.2) / 32))
    weights = n("DequantizeLinear", n.rng.integers(-60, 61, (UNITS, UNITS), "i1"), 1 / 128)
    biases = n("DequantizeLinear", np.int32([bias] + [0] * (UNITS - 1)), 1 / 32 / 128)
    y = rounded(n("Gemm", x, weights, biases, transB=1))
    return n.model(y, n("Tanh", y)) if state else n.model(y)


def find_fault(model: bytes, twin: bytes, folder: Path, stream=None, *, taps=True) -> str:
    """Return why the module of `twin` fails as one of `model`; "" if it passes."""
    found = inspect(model, "model")
    if stream is STATE:
        names = {found.summary.inputs[1].name: found.summary.outputs[1].name}
        stream = StreamRequest(state=names)
    if stream is not None:
        found = add_stream_summary(found, stream)
    files = ModelFiles(found.summary, found.model)
    job = make_native_job(files, {})
    task = job.task.model_copy(update={"tapped": taps})
    module = FaultyModule(task, inspect(twin, "twin").model, folder, "-O0")
    with without_sandbox():
        return Check(job, files, module).find_fault(make_reference(files).head(60))


FORMS = [
    pytest.param(mixed_tflite, None, True, id="tflite"),
    pytest.param(mixed_tflite, None, False, id="tflite-outputs", marks=slow),
    pytest.param(mixed_tflite, STATE, True, id="tflite-state", marks=slow),
    pytest.param(mixed_tflite, STATE, False, id="tflite-state-outputs", marks=slow),
    pytest.param(mixed_tflite, WINDOW, True, id="tflite-window", marks=slow),
    pytest.param(mixed_onnx, None, True, id="onnx", marks=slow),
    pytest.param(mixed_onnx, STATE, True, id="onnx-state", marks=slow),
]


@pytest.mark.parametrize(("make", "stream", "taps"), FORMS)
def test_float_that_rounds_to_the_other_step_is_no_fault(make, stream, taps, tmp_path):
    model = make(ties=True, state=stream is STATE)
    twin = make(LAST_PLACE, ties=True, state=stream is STATE)
    assert not find_fault(model, twin, tmp_path, stream, taps=taps)


@pytest.mark.parametrize(
    "fault", [{"bias": 64}, pytest.param({"gain": 1.003}, marks=slow)], ids=str
)
@pytest.mark.parametrize(("make", "stream", "taps"), FORMS)
def test_fault_of_less_than_one_step_is_caught(make, stream, taps, fault, tmp_path):
    model = make(state=stream is STATE)
    reason = find_fault(model, make(**fault, state=stream is STATE), tmp_path, stream, taps=taps)
    if not taps or stream is WINDOW:
        assert "is off by" in reason
    elif "bias" in fault:
        assert reason.count("is off by 1 step") == 1
    else:
        assert "MUL" in reason.upper()


@pytest.mark.parametrize(
    ("make", "stream", "limit"),
    [
        (mixed_onnx, None, 2000),
        (mixed_tflite, STATE, 9000),
        pytest.param(mixed_tflite, None, 200, marks=slow),
    ],
    ids=["batches", "batches with state", "one input in parts"],
)
def test_layers_that_outgrow_one_run_are_judged_alike(make, stream, limit, tmp_path, monkeypatch):
    monkeypatch.setattr(layer_batches, "_MAX_BATCH_BYTES", limit)
    make = partial(make, state=stream is STATE)
    assert not find_fault(make(ties=True), make(LAST_PLACE, ties=True), tmp_path, stream)
    assert "is off by 1 step" in find_fault(make(), make(bias=64), tmp_path, stream)


@slow
def test_mixed_model_is_judged_as_strictly_without_tflm(tmp_path, monkeypatch):
    monkeypatch.setattr(tflm_host, "available", lambda: False)
    assert not find_fault(mixed_tflite(), mixed_tflite(), tmp_path)
    reason = find_fault(mixed_tflite(), mixed_tflite(bias=64), tmp_path)
    assert "tinymlaas-interpreter with LiteRT: from the same inputs, layer 3" in reason


@slow
def test_int8_operator_without_promised_bits_excuses_no_other_layer(tmp_path):
    def make(bias: int) -> bytes:
        weights = np.random.default_rng(0).integers(-60, 61, (UNITS, UNITS), "i1")
        row = Tensor((1, UNITS), "int8", scale=1 / 32)
        biases = Tensor((UNITS,), "int32", np.full(UNITS, bias, "i4"), 1 / 32 / 128)
        tensors = [row, Tensor(weights.shape, "int8", weights, 1 / 128), biases, row, row]
        dense = Op("FULLY_CONNECTED", [0, 1, 2], [3], "FullyConnectedOptions")
        return build(tensors, [dense, Op("GELU", [3], [4], "GeluOptions")], [0], [4])

    assert not find_fault(make(0), make(0), tmp_path)
    assert "layer 0 FULLY_CONNECTED" in find_fault(make(0), make(64), tmp_path)


def build_module(compiler, model: bytes, cache, board: str = "host"):
    kernels = compiler.describe().kernels[0]
    outcome, store, _ = build_with(compiler, model, "model", cache, kernels, board)
    assert outcome.archive_digest is not None, outcome.report.reasons
    return outcome.report, read_archive(store.get(keys.module_archive(outcome.archive_digest)))


def built_in(name: str) -> BuiltInCompiler:
    return BuiltInCompiler(f"tinymlaas.workers.compilers.{name}.plugin")


@slow
@pytest.mark.parametrize(
    ("output", "board"), [(FLOAT_OUTPUT, "nucleo-f446re"), (INT8_OUTPUT, "host")]
)
def test_later_runs_of_a_mixed_module_notice_one_step(output, board, cache):
    model = mixed_tflite(outputs=[output])
    report, archive = build_module(built_in("native"), model, cache, board)
    assert report.bit_exact
    assert not report.coverage.outputs_only
    assert archive.manifest.verification.reference.endswith(IN_STRETCHES)
    step = 1 if output == INT8_OUTPUT else 1 / 32
    assert build_example(archive).outputs[0].bound < step
    golden = decode_golden(archive.members)
    right = RunResult(
        split_samples(golden.outputs, golden.samples), 1, (), 1, "board", "", Level.MEASURED
    )
    verify_golden(archive, golden, right)
    wrong = golden.outputs[0].copy()
    wrong.flat[wrong.argmin()] += step
    with pytest.raises(VerificationError):
        verify_golden(archive, golden, replace(right, outputs=split_samples([wrong], len(wrong))))


@slow
@pytest.mark.parametrize("output", [FLOAT_OUTPUT, INT8_OUTPUT])
def test_self_test_allows_for_the_steps_that_rounding_has_moved(output, cache):
    model = mixed_tflite(ties=True, outputs=[output])
    twin = mixed_tflite(LAST_PLACE, ties=True, outputs=[output])
    report, archive = build_module(Misled("native", twin), model, cache)
    assert report.verdict == "near"
    assert report.coverage.inconclusive
    again = replay_golden(archive, cache).numerics
    assert 0 < again.max_rel_error < again.tolerance < 0.1
    assert 1 < build_example(archive).outputs[0].bound / again.max_abs_error <= 10


@slow
def test_outputs_of_different_types_may_round_otherwise_in_later_runs(cache):
    outputs = [INT8_OUTPUT, FLOAT_OUTPUT]
    twin = Misled("native", mixed_tflite(LAST_PLACE, ties=True, outputs=outputs))
    _, archive = build_module(twin, mixed_tflite(ties=True, outputs=outputs), cache)
    assert not replay_golden(archive, cache).numerics.bit_exact
    assert build_example(archive).outputs[1].bound > 1 / 32


@slow
def test_exact_module_leaves_room_for_another_compiler_at_a_tie(cache):
    report, archive = build_module(built_in("native"), mixed_tflite(ties=True), cache)
    assert report.bit_exact
    assert 1 / 32 < build_example(archive).outputs[0].bound < 10 / 32


@slow
def test_result_says_that_a_compiler_without_taps_is_judged_by_its_outputs(cache):
    report, archive = build_module(built_in("tvm"), mixed_tflite(), cache)
    assert report.coverage.outputs_only
    assert archive.manifest.verification.reference.endswith(BY_OUTPUTS)
    replay_golden(archive, cache)
    wrong = Misled("tvm", mixed_tflite(gain=-1))
    kernels = wrong.describe().kernels[0]
    outcome, _, _ = build_with(wrong, mixed_tflite(), "model", cache, kernels, "host")
    assert "an output is off by" in outcome.report.reasons[0]
