"""LSTMs and GRUs stay loops when they are quantised, and compute what the float layers do."""

from pathlib import Path

import numpy as np
import pytest
from onnx import helper

import tinymlaas
from tests.support.compiler.loop_models import looping
from tests.support.compiler.operators.running import (
    HOST,
    UNOPTIMISED,
    Module,
    Oracle,
    assert_equal,
    compiled,
)
from tests.support.quantise.models import onnx_model
from tests.support.samples.files import npz
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.pipeline import assemble, to_program, unroll_while_loops
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.graph import convert, float_run, from_tflite, to_onnx
from tinymlaas.models.graph.dequantise import to_float
from tinymlaas.models.graph.loops import reroll_loops, unroll_loops
from tinymlaas.models.reference import (
    IntegerReference,
    OnnxReference,
    TfliteReference,
    open_reference,
)
from tinymlaas.models.summary import summarise
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

DEPTH, UNITS = 6, 32
CASES = {
    "lstm": ("LSTM", "last", {}),
    "lstm sequence": ("LSTM", "all", {"direction": "reverse"}),
    "lstm both ways": ("LSTM", "cell", {"direction": "bidirectional"}),
    "gru": ("GRU", "last", {"linear_before_reset": 1}),
    "gru sequence": ("GRU", "all", {}),
}


def recurrent(kind, wanted, attributes, steps):
    rng, ways = np.random.default_rng(0), 2 if attributes.get("direction") == "bidirectional" else 1
    rows = UNITS * (4 if kind == "LSTM" else 3)
    shapes = {"w": (ways, rows, DEPTH), "r": (ways, rows, UNITS), "b": (ways, 2 * rows)}
    weights = {
        name: rng.normal(0, UNITS**-0.5, shape).astype("f") for name, shape in shapes.items()
    }
    outputs = {"all": ["y"], "last": ["", "y"], "cell": ["", "", "y"]}[wanted]
    node = helper.make_node(kind, ["x", *weights], outputs, hidden_size=UNITS, **attributes)
    rank = 4 if wanted == "all" else 3
    return onnx_model([node], [("x", (steps, 1, DEPTH))], [("y", [None] * rank)], **weights)


def quantised(case, steps=20, activations=Activations.INT8):
    samples = npz(x=np.random.default_rng(1).normal(size=(16, steps, 1, DEPTH)))
    return quantise(
        QuantisationRequest(recurrent(*case, steps), "m", samples, "c.npz", activations), Path()
    )


def operators(model):
    return [each.name for each in from_tflite.read(model).operators]


@pytest.mark.parametrize(
    ("name", "activations"),
    [*((name, Activations.INT8) for name in CASES), ("gru", Activations.INT16X8)],
)
def test_quantised_recurrent_loop_is_near_onnxruntime_and_compiles_exactly(
    name, activations, tmp_path
):
    done = quantised(CASES[name], activations=activations)
    assert done.report.errors[0].sqnr_db > (25 if activations is Activations.INT8 else 38)
    assert "WHILE" in operators(done.model)
    assert "FULLY_CONNECTED" not in operators(done.model)
    summary = summarise(done.model, ModelFormat.TFLITE)
    (spec,), module = summary.inputs, compiled(done.model, tmp_path, flags=UNOPTIMISED)
    limits = np.iinfo(spec.dtype.value)
    x = np.random.default_rng(2).integers(limits.min, limits.max, spec.shape).astype(limits.dtype)
    want = open_reference(done.model, ModelFormat.TFLITE, summary.dtype).run([x])
    if activations is Activations.INT8:
        assert_equal(module.run([x]), want)
    else:  # TFLM cannot run it, and LiteRT's int16 rounds differently
        np.testing.assert_allclose(module.run([x])[0], want[0], atol=64)
    assert_equal(module.run([x]), IntegerReference(done.model).run([x]))


def test_quantised_recurrent_model_size_is_independent_of_step_count():
    short, long = (quantised(CASES["lstm sequence"], steps) for steps in (10, 100))
    assert len(long.model) < len(short.model) + 64
    assert len(long.model) < long.report.float_bytes


def test_a_layer_with_unusual_gates_is_unrolled():
    done = quantised(("GRU", "last", {"activations": ["Sigmoid", "Relu"]}), steps=4)
    assert "WHILE" not in operators(done.model)
    assert done.report.errors[0].sqnr_db > 25


def test_a_quantised_loop_can_be_written_as_onnx():
    graph, _ = to_float(from_tflite.read(quantised(CASES["gru"], 5).model), activations=True)
    x = np.random.default_rng(3).normal(size=(5, 1, DEPTH)).astype("f").clip(-2, 2)
    got = OnnxReference(to_onnx.write(graph, ["x", "y"])).run([x])
    want = OnnxReference(recurrent(*CASES["gru"], 5)).run([x])
    np.testing.assert_allclose(got[0], want[0], atol=0.05)


def test_unrolling_and_rerolling_loops_keep_litert_outputs():
    data, rng = looping().to_bytes(), np.random.default_rng(0)
    flat = unroll_loops(to_float(from_tflite.read(data))[0])
    again, _ = reroll_loops(flat)
    assert [each.name for each in again.operators] == ["LOOP"]
    inputs = [rng.normal(size=x.shape).astype("f") for x in flat.inputs]
    for graph in (flat, again):
        results = next(float_run.run_samples(graph, [inputs]))
        for got, want in zip(results, TfliteReference(data).run(inputs), strict=True):
            np.testing.assert_allclose(got, want, atol=1e-6)


def test_loop_unrolled_for_kernels_without_loops_gives_the_same_bytes(tmp_path):
    model, switches = quantised(CASES["lstm sequence"], 4).model, parse({})
    program = to_program(unroll_while_loops(from_tflite.read(model)), switches)
    assert not any(isinstance(step.layer, LoopLayer) for step in program.steps)
    module = Module(assemble(program, "m_run", HOST, switches), tmp_path, UNOPTIMISED)
    x = np.random.default_rng(2).integers(-128, 128, (4, 1, DEPTH)).astype(np.int8)
    assert_equal(module.run([x]), Oracle(model).run([x], 1))


@pytest.mark.parametrize("name", ["lstm", "gru sequence"])
def test_unrolled_model_for_compilers_without_loops_gives_the_same_bytes(name):
    model = quantised(CASES[name], 4).model
    flat = convert.unroll_tflite_loops(model)
    assert "WHILE" not in operators(flat)
    before, after = (summarise(each, ModelFormat.TFLITE) for each in (model, flat))
    assert (after.inputs, after.outputs) == (before.inputs, before.outputs)
    x = np.random.default_rng(2).integers(-128, 128, (4, 1, DEPTH)).astype(np.int8)
    assert_equal(Oracle(flat).run([x], 1), Oracle(model).run([x], 1))


@pytest.mark.slow
@pytest.mark.parametrize("compiler", ["iree", "tvm/alone", "ethos-u"])
def test_a_quantised_lstm_reaches_compilers_without_loops(compiler, tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    model = tmp_path / "lstm.tflite"
    model.write_bytes(quantised(CASES["lstm"], 4).model)
    options = {"objective": "latency"} if compiler == "ethos-u" else {}
    made = tinymlaas.compile(
        model, "corstone-300-u55-128", tmp_path, compiler=compiler, options=options
    )
    assert made.report.checked
    if compiler == "ethos-u":
        assert made.report.instructions < 4 * UNITS * (DEPTH + UNITS) * 2, "the NPU multiplies"
