"""Every operator in the table is compared with TFLM by some test."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import (
    random_int16,
    random_pools_and_sums,
    random_single_input_operators,
    random_state,
    random_weighted_operators,
)
from tests.support.compiler.operators.options import (
    BatchMatMulOptions,
    Pool2DOptions,
    ReducerOptions,
    VarHandleOptions,
)
from tests.support.compiler.operators.random_cases import draw, values
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.project.project import ROOT
from tests.support.workers.compilers.tvm import harness, tflite_cases
from tinymlaas.compiler.lower.table import (
    COMMON_OPERATORS,
    DATA_MOVEMENT_OPERATORS,
    OPERATORS_MISSING_IN_TFLM,
)
from tinymlaas.compiler.supported import tflite_operators
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite import tflm_operators

_RANDOM = (
    random_int16,
    random_pools_and_sums,
    random_single_input_operators,
    random_state,
    random_weighted_operators,
)
# These operators name or fill a variable, and read no tensor with an element type.
_UNTYPED = {"ASSIGN_VARIABLE", "CALL_ONCE", "VAR_HANDLE"}


def _used(model: bytes) -> set[tuple[DType, str]]:
    return {(use.dtype, use.name) for use in summarise(model, ModelFormat.TFLITE).operators}


def _by_chance() -> Model:
    """Return the operators whose name or type a random case draws, so that it may miss them."""
    model, shape = Model(), (1, 4, 4, 3)
    for kind in (("int8", 0.05, -7), ("int16", 0.001, 0)):
        x, y = (model.input(T(shape, *kind)) for _ in range(2))
        axes, pixel = model.add(T((2,), "int32", data=np.int32([1, 2]))), T((1, 1, 1, 3), *kind)
        squares = T((1, 4, 4, 4), kind[0], kind[1] ** 2 * np.iinfo(kind[0]).max, 0)
        handle, window = model.add(T((), "resource")), Pool2DOptions(1, 1, 1, 4, 4, 0)
        model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", kind[0])))
        model.operators.append(Op("ASSIGN_VARIABLE", (handle, x), ()))
        model.outputs += [
            model.op("READ_VARIABLE", (handle,), T(shape, *kind)),
            model.op("BATCH_MATMUL", (x, y), squares, BatchMatMulOptions(False, True)),
            model.op("DEQUANTIZE", (x,), T(shape, "float32")),
            model.op("QUANTIZE", (x,), T(shape, "int8", 0.21, 5)),
            *(model.op("QUANTIZE", (x,), T(shape, to, 0.0007, 0)) for to in ("int16", "int32")),
            *(model.op(name, (x, y), T(shape, *kind)) for name in ("MINIMUM", "MAXIMUM")),
            *(model.op(name, (x, axes), pixel, ReducerOptions(True)) for name in ("MEAN", "SUM")),
            *(model.op(f"{name}_POOL_2D", (x,), pixel, window) for name in ("AVERAGE", "MAX")),
        ]
    return model


def test_operators_that_random_cases_may_miss_match_tflm(tmp_path: Path) -> None:
    model, rng = _by_chance(), np.random.default_rng(0)
    oracle, module = Oracle(model.to_bytes()), compiled(model.to_bytes(), tmp_path)
    for _ in range(5):
        inputs = [values(rng, model.tensors[number]) for number in model.inputs]
        assert_equal(module.run(inputs), oracle.run(inputs, len(model.outputs)))


def test_every_computing_operator_has_cases_against_tflm() -> None:
    drawn = (model for module in _RANDOM for case in module.CASES for model in draw(case, 2))
    seen = set().union(*(_used(model.to_bytes()) for model in (_by_chance(), *drawn)))
    for dtype in (DType.INT8, DType.INT16):
        assert {
            (dtype, name)
            for name in {*COMMON_OPERATORS[dtype]}
            - {*DATA_MOVEMENT_OPERATORS, *_UNTYPED, *OPERATORS_MISSING_IN_TFLM}
        } <= seen


@pytest.mark.parametrize("dtype", [each for each in DType if each is not DType.FLOAT16], ids=str)
def test_data_movement_operators_match_litert(dtype: DType, tmp_path: Path) -> None:
    """The reference is LiteRT, since TFLM moves only a few types."""
    moved, lacking = set(), set()
    for name, _, model in tflite_cases.cases(dtype.value):
        if (
            name not in DATA_MOVEMENT_OPERATORS
            or name in moved
            or (dtype, name) not in _used(model)
        ):
            continue
        try:
            inputs, expected = harness.reference(model, np.random.default_rng(0))
        except RuntimeError:
            lacking.add(name)
            continue
        assert_equal(compiled(model, tmp_path / name).run(inputs), expected, name)
        moved.add(name)
    assert moved | lacking == set(DATA_MOVEMENT_OPERATORS)
    assert {"CONCATENATION", "RESHAPE", "SLICE", "TRANSPOSE"} <= moved


def test_the_manual_lists_every_operator_that_only_tflm_runs() -> None:
    page = (ROOT / "docs/reference/compilers.md").read_text(encoding="utf-8")
    table = page.partition("### What only TFLM runs")[2].split("\n\n")[2]
    for dtype, names in tflm_operators.OPERATORS.items():
        ours = tflite_operators(dtype)
        assert [name for name in {*names} - ours if f"`{name}`" not in table] == [], dtype
