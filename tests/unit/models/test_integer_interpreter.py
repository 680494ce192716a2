"""Our integer interpreter computes the same bits as TensorFlow Lite Micro's."""

from __future__ import annotations

import itertools
import os

import numpy as np
import pytest

from tests.support.compiler.operators import (
    options,
    random_int16,
    random_pools_and_sums,
    random_single_input_operators,
    random_state,
    random_weighted_operators,
)
from tests.support.compiler.operators.litert_cases import DILATED, dilated
from tests.support.compiler.operators.random_cases import Case, describe, draw, merged, values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.integer_interpreter import interpreter
from tinymlaas.models.reference import (
    IntegerReference,
    TflmReference,
    list_state_tensor_ids,
    list_tensor_ids,
    open_reference,
)
from tinymlaas.models.summary import inspect, summarise
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.verify.reference.jobs import Effort, generate_vectors
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.compilers.native import plugin as native

_MODULES = (
    random_int16,
    random_pools_and_sums,
    random_single_input_operators,
    random_state,
    random_weighted_operators,
)
CASES = [case for module in _MODULES for case in module.CASES]
_CASES_A_MODEL = 20
_MORE = int(os.environ.get("OPERATOR_CASES", "20"))


@pytest.mark.parametrize(
    "count", [pytest.param(4, id="few"), pytest.param(_MORE, id="more", marks=pytest.mark.slow)]
)
@pytest.mark.parametrize(
    "case", CASES, ids=lambda f: f"{f.__module__.rpartition('_')[2]}-{f.__name__}"
)
def test_random_operators_match_tflm(case: Case, count: int) -> None:
    cases, rng = draw(case, count), np.random.default_rng(0)
    for first in range(0, count, _CASES_A_MODEL):
        part = cases[first : first + _CASES_A_MODEL]
        model, notes = merged(part), [describe(each) for each in part for _ in each.outputs]
        data = model.to_bytes()
        tflm, ours = Oracle(data), IntegerReference(data)
        for _ in range(5):
            inputs = [values(rng, model.tensors[number]) for number in model.inputs]
            wanted = tflm.run(inputs, len(notes))
            for got, want, note in zip(ours.run(inputs), wanted, notes, strict=True):
                assert got.dtype == want.dtype
                assert_equal([got], [want], note)


def assert_same_as_tflm(data: bytes, runs: int = 3) -> None:
    """Compare all tensors and the state on random inputs, and again after a reset."""
    pytest.importorskip("tflite_micro")
    places = list_tensor_ids(data, ModelFormat.TFLITE) + list_state_tensor_ids(
        data, ModelFormat.TFLITE
    )
    specs, rng = summarise(data, ModelFormat.TFLITE).inputs, np.random.default_rng(0)
    tflm, ours = TflmReference(data, places), IntegerReference(data, places)
    for _ in range(2):
        for _ in range(runs):
            inputs = [values(rng, T(spec.shape, spec.dtype.value)) for spec in specs]
            assert_equal(ours.run(inputs), tflm.run(inputs))
        tflm.reset()
        ours.reset()


@pytest.mark.parametrize("case", random_state.CASES, ids=lambda case: case.__name__)
def test_state_matches_tflm_and_is_reset(case: Case) -> None:
    data = merged(draw(case, 5)).to_bytes()
    assert len(list_state_tensor_ids(data, ModelFormat.TFLITE)) >= 5
    assert_same_as_tflm(data)


@pytest.mark.parametrize("name", ["not joined", "sequence not joined"])
def test_space_to_batch_and_back_match_tflm(name: str) -> None:
    *arguments, named = DILATED[name]
    assert_same_as_tflm(inspect(dilated("int8", *arguments, **named), "m.tflite").model)


@pytest.mark.parametrize("name", ["ARG_MAX", "ARG_MIN", "REDUCE_MAX", "REDUCE_MIN", "GATHER"])
def test_selections_match_tflm(name: str) -> None:
    model, kind = Model(), ("int8", 0.1, 3)
    x, shape = model.input(T((3, 200, 4), *kind)), (3, 4)
    one = model.add(T((1,), "int32", data=np.int32([1])))
    target, table = {
        "ARG": (T(shape, "int32"), None),
        "RED": (T(shape, *kind), options.ReducerOptions(False)),
        "GAT": (T((3, 1, 4), *kind), options.GatherOptions(1)),
    }[name[:3]]
    model.outputs.append(model.op(name, (x, one), target, table))
    assert_same_as_tflm(model.to_bytes())


_DECIMALS = (0.01, 0.02, 0.03, 0.05, 0.06, 0.07, 0.1, 0.12, 0.3)


@pytest.mark.parametrize("name", ["ADD", "SUB"])
def test_sums_on_rounding_ties_match_tflm(name: str) -> None:
    """Decimal scales put many results on ties, where a factor's last bits decide."""
    model = Model()
    for *scales, last in list(itertools.product(_DECIMALS, repeat=3))[::11]:
        inputs = [model.input(T((400,), "int8", scale, 0)) for scale in scales]
        model.outputs.append(model.op(name, inputs, T((400,), "int8", last, 0)))
    assert_same_as_tflm(model.to_bytes(), runs=1)


@pytest.mark.parametrize("name", ["ABS", "BATCH_MATMUL", "MUL", "RELU", "SQUARED_DIFFERENCE"])
def test_factors_next_to_five_sixths_match_tflm(name: str) -> None:
    """Then 3, 9, 15 and so on give ties, which a factor in float32 would round otherwise."""
    model, shape = Model(), (256, 1, 1)
    for scale in np.random.default_rng(0).uniform(0.01, 0.3, 30).astype("f4").tolist():
        inputs, unit = [model.input(T(shape, "int8", scale, 0))], scale
        if name not in ("ABS", "RELU"):
            inputs.append(model.add(T(shape, "int8", scale, 0, np.ones(shape))))
            unit *= scale
        table = options.BatchMatMulOptions() if name == "BATCH_MATMUL" else None
        model.outputs.append(model.op(name, inputs, T(shape, "int8", unit * 6 / 5, 0), table))
    assert_same_as_tflm(model.to_bytes(), runs=2)


def test_svdf_state_on_rounding_ties_matches_tflm() -> None:
    model, rng, units = Model(), np.random.default_rng(0), 300
    for first, second, last in list(itertools.product(_DECIMALS, repeat=3))[::23]:
        inputs = (
            model.input(T((1, 1), "int8", first, 0)),
            model.add(T((units, 1), "int8", second, 0, rng.integers(-127, 128, (units, 1)))),
            model.add(T((units, 1), "int16", 0.01, 0, rng.integers(-9, 10, (units, 1)))),
            model.add(T((units,), "int32", last / 1000, 0, np.zeros(units))),
            model.add(T((1, units), "int16", last / 10, 0, variable=True)),
        )
        target = T((1, units), "int8", second, 0)
        model.outputs.append(model.op("SVDF", inputs, target, options.SVDFOptions(1, 0)))
    assert_same_as_tflm(model.to_bytes())


def test_convolution_in_pieces_matches_tflm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tinymlaas.models.integer_interpreter.products._MAX_PATCH_ELEMENTS", 50)
    assert_same_as_tflm(merged(draw(random_weighted_operators.conv, 5)).to_bytes())


@pytest.mark.parametrize("dtype", ["int8", "int16"])
def test_it_runs_every_operator_whose_bits_our_compiler_promises(dtype: str) -> None:
    promised = {
        name
        for support in native.describe().operators
        if support.exact and support.format is ModelFormat.TFLITE and support.dtype == dtype
        for name in support.operators
    }
    assert "CONV_2D" in promised
    variables = {"ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE"}
    assert promised <= interpreter.OPERATORS.keys() | variables


def _write_one_operator(name: str) -> bytes:
    model, tensor = Model(), T((4,), "int8", 0.1, 0)
    model.outputs.append(model.op(name, (model.input(tensor),), tensor))
    return model.to_bytes()


@pytest.mark.parametrize(
    ("function", "answer"), [("available", False), ("_installed_version", "0.dev20270105130000")]
)
def test_without_our_build_of_tflm_it_is_the_reference(
    function: str, answer: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tflm_host, function, lambda: answer)
    data = _write_one_operator("RELU")
    assert open_reference(data, ModelFormat.TFLITE, DType.INT8).name == interpreter.NAME
    found = generate_vectors(ModelFiles(summarise(data, ModelFormat.TFLITE), data), Effort.BOTH)
    assert (found.answers.name, found.answers.exact, found.remark) == (interpreter.NAME, True, "")
    assert found.second.name.startswith("LiteRT")


def test_a_note_names_the_operator_that_it_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tflm_host, "available", lambda: False)
    data = _write_one_operator("GELU")
    found = generate_vectors(ModelFiles(summarise(data, ModelFormat.TFLITE), data), Effort.BOTH)
    assert not found.answers.exact
    assert found.remark.startswith("tinymlaas-interpreter lacks GELU, so modules are compared with")


def test_float_arithmetic_is_refused_by_name() -> None:
    model, tensor = Model(), T((4,), "float32")
    model.outputs.append(model.op("TANH", (model.input(tensor),), tensor))
    with pytest.raises(UnsupportedModel, match="lacks TANH in float32"):
        IntegerReference(model.to_bytes())
