"""State that a model keeps between runs: variables, SVDF and LSTM, compared with TFLM."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.options import AddOptions, CallOnceOptions
from tests.support.compiler.operators.random_cases import Case, amounts, check
from tests.support.compiler.operators.random_state import (
    CASES,
    KIND,
    _assign,
    _variable,
    initial,
    streaming,
)
from tests.support.compiler.operators.running import ALL_OFF, Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, Op, T
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.compiler.lower.table import COMMON_OPERATORS
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.model_limits import ModelLimits
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.checks import check_tflite

_RUNS = 8


@amounts
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_random_stateful_operators_match_tflm(case: Case, wanted: int, tmp_path: Path) -> None:
    check(case, tmp_path, wanted)


def run_both(data: bytes, folder: Path, options: dict[str, str]) -> None:
    oracle, module = Oracle(data), compiled(data, folder, options)
    assert module.built.module.init_name == "m_setup"
    rng = np.random.default_rng(1)
    for _ in range(_RUNS):
        given = [rng.integers(-128, 128, (1, 2)).astype(np.int8)]
        assert_equal(module.run(given), oracle.run(given, 1))


@pytest.mark.parametrize("options", [{}, ALL_OFF], ids=["optimised", "plain"])
def test_variables_start_at_zero_and_persist(options: dict[str, str], tmp_path: Path) -> None:
    run_both(streaming().to_bytes(), tmp_path, options)


@pytest.mark.parametrize("content", [np.arange(6), np.full(6, 9)], ids=["values", "fill"])
def test_variables_start_with_what_call_once_assigns(content: np.ndarray, tmp_path: Path) -> None:
    model = streaming()
    model.operators.insert(0, Op("CALL_ONCE", (), (), CallOnceOptions(1)))
    model.others.append(initial(content.reshape(1, 6).astype(np.int8)))
    run_both(model.to_bytes(), tmp_path, {})


def test_the_service_takes_models_with_variables() -> None:
    model = streaming()
    model.operators.insert(0, Op("CALL_ONCE", (), (), CallOnceOptions(1)))
    model.others.append(initial(np.arange(6).reshape(1, 6).astype(np.int8)))
    data = model.to_bytes()
    check_tflite(data, ModelLimits())
    summary = summarise(data, ModelFormat.TFLITE)
    used = {use.name: use.dtype for use in summary.operators}
    assert used["READ_VARIABLE"] is used["ASSIGN_VARIABLE"] is summary.dtype is DType.INT8
    assert all(name in COMMON_OPERATORS[dtype] for name, dtype in used.items())


def test_variables_are_placed_at_the_end_of_the_arena(tmp_path: Path) -> None:
    built = compiled(streaming().to_bytes(), tmp_path).built
    (offset,) = built.layout.persistent.values()
    others = [built.layout.values[n] + built.program.values[n].nbytes for n in built.layout.values]
    assert offset >= max(others)
    assert built.layout.size == offset + 6


def test_call_once_that_computes_is_refused() -> None:
    inner = Model()
    handle = _variable(inner, "window")
    one = inner.add(T((1, 6), *KIND, data=np.ones((1, 6), np.int8)))
    total = inner.op("ADD", (one, one), T((1, 6), *KIND), AddOptions(0, False))
    _assign(inner, handle, total)
    model = streaming()
    model.operators.insert(0, Op("CALL_ONCE", (), (), CallOnceOptions(1)))
    model.others.append(inner)
    with pytest.raises(UnsupportedModel, match=r"operator 0 \(CALL_ONCE\): its ADD 1"):
        lower(from_tflite.read(model.to_bytes()))


def test_unassigned_variable_is_refused() -> None:
    model = Model()
    handle = _variable(model, "window")
    model.outputs.append(model.op("READ_VARIABLE", (handle,), T((1, 6), *KIND)))
    with pytest.raises(UnsupportedModel, match="no operator assigns its variable"):
        lower(from_tflite.read(model.to_bytes()))
