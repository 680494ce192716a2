"""WHILE as Keras 3 writes it, and the fused LSTM of floats, against LiteRT."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.loop_models import _COUNT, _ROWS, _STATE, _TURNS, _constant, looping
from tests.support.compiler.operators.options import (
    AddOptions,
    ConcatenationOptions,
    WhileOptions,
)
from tests.support.compiler.operators.running import HOST, Oracle, compiled
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.compiler.operators.sequence_layers import float_lstm
from tests.support.compiler.small_graphs import STEPS, int8_recurrence
from tests.support.workers.compilers.tvm import harness
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import Affine, from_tflite
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.loop_shapes import set_shapes_by_running
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.workers.compilers.native.with_tvm import generate


def test_while_loop_matches_litert(tmp_path: Path) -> None:
    data = looping().to_bytes()
    inputs, wanted = harness.reference(data, np.random.default_rng(0))
    for got, expected in zip(compiled(data, tmp_path).run(inputs), wanted, strict=True):
        np.testing.assert_allclose(got, expected, atol=1e-6)


def test_loop_states_may_be_swapped_or_unused(tmp_path: Path) -> None:
    """(a, b, c) become (b, tanh(a) + b, a): each turn must see only the states of the last."""
    whole, test, body = Model(), Model(), Model()
    kinds = (_COUNT, _STATE, _STATE, _STATE)
    count, *_ = [test.input(each) for each in kinds]
    test.outputs.append(test.op("LESS", [count, _constant(test, _TURNS)], T((), "bool")))
    count, a, b, _ = [body.input(each) for each in kinds]
    following = body.op("ADD", [count, _constant(body, 1)], _COUNT, AddOptions())
    total = body.op("ADD", [body.op("TANH", [a], _STATE), b], _STATE, AddOptions())
    body.outputs += [following, b, total, a]
    inputs = (_constant(whole, 0), *map(whole.input, kinds[1:]))
    outputs = [whole.add(each) for each in kinds]
    whole.operators.append(Op("WHILE", inputs, tuple(outputs), WhileOptions(1, 2)))
    whole.outputs += outputs[1:]
    whole.others += [test, body]
    a, b, c = given = list(np.random.default_rng(0).normal(0, 1, (3, 1, 3)).astype(np.float32))
    for _ in range(_TURNS):
        a, b, c = b, np.tanh(a) + b, a
    got = compiled(whole.to_bytes(), tmp_path).run(given)
    np.testing.assert_allclose(got, [a, b, c], atol=1e-5)


def test_slice_that_changes_size_in_a_loop_stays_open_when_shapes_are_fixed() -> None:
    """Turn t adds the mean of rows[:t + 1]. Keras slices so around the row that it writes."""
    whole, test, body = Model(), Model(), Model()
    kinds = (_COUNT, _STATE, _ROWS)
    count, *_ = [test.input(each) for each in kinds]
    test.outputs.append(test.op("LESS", [count, _constant(test, _TURNS)], T((), "bool")))
    count, state, rows = [body.input(each) for each in kinds]
    following = body.op("ADD", [count, _constant(body, 1)], _COUNT, AddOptions())
    length = body.op("RESHAPE", [following, _constant(body, [1])], T((1,), "int32"))
    parts = [length, _constant(body, [1, 3])]
    size = body.op("CONCATENATION", parts, T((3,), "int32"), ConcatenationOptions())
    part = body.op("SLICE", [rows, _constant(body, [0, 0, 0]), size], _ROWS)
    mean = body.op("MEAN", [part, _constant(body, [0])], _STATE)
    body.outputs += [following, body.op("ADD", [state, mean], _STATE, AddOptions()), rows]
    inputs = (_constant(whole, 0), *map(whole.input, kinds[1:]))
    outputs = [whole.add(each) for each in kinds]
    whole.operators.append(Op("WHILE", inputs, tuple(outputs), WhileOptions(1, 2)))
    whole.outputs.append(outputs[1])
    whole.others += [test, body]
    tree = unpack(whole.to_bytes())
    tree.subgraphs[2].tensors[part].shapeSignature = [-1, 1, 3]

    fixed = set_shapes_by_running(pack(tree), {inputs[1]: _STATE.shape, inputs[2]: _ROWS.shape})

    x = np.random.default_rng(0).normal(0, 1, _ROWS.shape).astype(np.float32)
    (got,) = TfliteReference(fixed).run([np.zeros(_STATE.shape, np.float32), x])
    np.testing.assert_allclose(got, sum(x[: t + 1].mean(0) for t in range(_TURNS)), atol=1e-5)


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ({"end": None}, "number of its iterations must not depend on the model's inputs"),
        ({"end": 0}, "must have 1 to 32,768 iterations"),
        ({"end": _TURNS + 1}, "only to read and write rows in their order"),
        ({"first_row": 1}, "only to read and write rows in their order"),
    ],
    ids=["open", "never", "beyond", "shifted"],
)
def test_unsupported_while_loops_are_refused(how: dict, reason: str) -> None:
    with pytest.raises(UnsupportedModel, match=rf"operator 0 \(WHILE\): .*{reason}"):
        lower(from_tflite.read(looping(**how).to_bytes()))


@pytest.mark.parametrize("batch", [1, 3])
def test_a_fused_lstm_of_floats_keeps_its_state_as_in_tflm(batch: int, tmp_path: Path) -> None:
    model, rng = Model(), np.random.default_rng(0)
    model.outputs.append(float_lstm(model, rng, model.input(T((batch, 6, 4), "float32")), size=9))
    module, oracle = compiled(model.to_bytes(), tmp_path), Oracle(model.to_bytes())
    for x in rng.normal(0, 1, (3, batch, 6, 4)).astype(np.float32):
        np.testing.assert_allclose(module.run([x])[0], oracle.run([x], 1)[0], atol=2e-6)


@pytest.mark.parametrize("collect", ["CONCATENATION", "DYNAMIC_UPDATE_SLICE"])
def test_int8_loop_that_converts_whole_sequences_is_exact(collect: str, tmp_path: Path) -> None:
    data = int8_recurrence(collect)
    found = inspect(data, "model")
    inputs = [np.random.default_rng(0).normal(0, 1, (STEPS, 1, 3)).astype(np.float32)]
    got = compiled(found.model, tmp_path).run(inputs)
    np.testing.assert_allclose(got, TfliteReference(data).run(inputs), atol=2 / 128)
    runtimes = RuntimeFactory(ModelFiles(found.summary, found.model), inputs)
    reference = runtimes.openers_by_priority()[0]()
    assert reference.exact
    np.testing.assert_array_equal(got, reference.run(inputs))


def test_loop_that_rounds_its_earlier_rows_again_is_refused() -> None:
    with pytest.raises(UnsupportedModel, match="read and write rows"):
        lower(from_tflite.read(int8_recurrence("CONCATENATION", read_back=Affine.of(0.1))))


@pytest.mark.full_setup
def test_our_reason_comes_before_a_failure_of_tvm() -> None:
    pytest.importorskip("tvm", reason="the extra tvm is not installed")
    with pytest.raises(UnsupportedModel, match=r"^operator 0 \(WHILE\): the number of its iter"):
        generate(looping(end=None).to_bytes(), ModelFormat.TFLITE, HOST)
