"""TFLM runs every operator that ``tflm`` claims for integers other than activations."""

import numpy as np
import pytest

from tests.support.compiler.operators.options import (
    ConcatenationOptions,
    PackOptions,
    StridedSliceOptions,
)
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.tvm import tflite_cases
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.tflm_operators import OPERATORS

_OTHERS = [
    (dtype, name)
    for dtype, names in OPERATORS.items()
    if dtype not in (DType.INT8, DType.INT16, DType.FLOAT32)
    for name in names
]
_NUMBERS = np.arange(8).reshape(2, 4)
_TWO = {
    "ADD": np.add,
    "SUB": np.subtract,
    "MUL": np.multiply,
    "MAXIMUM": np.maximum,
    "MINIMUM": np.minimum,
    "CONCATENATION": lambda a, b: np.concatenate([a, b], axis=1),
    "PACK": lambda a, b: np.stack([a, b]),
    "LOGICAL_AND": np.logical_and,
    "LOGICAL_OR": np.logical_or,
}
_ONE = {
    "RESHAPE": ([(4, 2)], lambda a: a.reshape(4, 2)),
    "SQUEEZE": ([], lambda a: a),
    "LOGICAL_NOT": ([], np.logical_not),
    "SLICE": ([(0, 1), (2, 2)], lambda a: a[:, 1:3]),
    "STRIDED_SLICE": ([(0, 1), (2, 4), (1, 2)], lambda a: a[:, 1:4:2]),
    "PAD": ([((0, 0), (1, 1))], lambda a: np.pad(a, ((0, 0), (1, 1)))),
    "QUANTIZE": ([], lambda a: a.astype(np.int8)),
    "DEQUANTIZE": ([], lambda a: (a * np.float32(0.5)).astype(np.float32)),
}
_OPTIONS = {
    "CONCATENATION": ConcatenationOptions(1, 0),
    "PACK": PackOptions(2, 0),
    "STRIDED_SLICE": StridedSliceOptions(0, 0, 0, 0, 0, offset=False),
}


@pytest.mark.parametrize(("dtype", "name"), _OTHERS, ids=lambda each: str(each).lower())
def test_tflm_runs_each_declared_integer_operator(dtype: DType, name: str) -> None:
    model, kind = Model(), dtype.value
    given = _NUMBERS.astype(kind)
    scale = 0.5 if name in ("QUANTIZE", "DEQUANTIZE") or kind == "uint8" else None
    inputs = [model.input(T(given.shape, kind, scale))]
    if name in _TWO:
        inputs.append(model.input(T(given.shape, kind, scale)))
        want = _TWO[name](given, given[::-1].copy())
    else:
        constants, compute = _ONE[name]
        arrays = [np.array(each, np.int32) for each in constants]
        inputs += [model.add(T(each.shape, "int32", data=each)) for each in arrays]
        want = compute(given)
    output = T(want.shape, str(want.dtype), None if want.dtype == np.float32 else scale)
    model.outputs.append(model.op(name, inputs, output, _OPTIONS.get(name)))
    values = [given, given[::-1].copy()][: len(model.inputs)]
    (got,) = Oracle(model.to_bytes()).run(values, 1)
    np.testing.assert_array_equal(got, want)


# Operators of int8 and int16 that have no model of their own among the cases below.
_ELSEWHERE = {
    *("ASSIGN_VARIABLE", "CALL_ONCE", "IF", "READ_VARIABLE", "VAR_HANDLE", "WHILE"),
    *("SVDF", "UNIDIRECTIONAL_SEQUENCE_LSTM"),
    *("BATCH_TO_SPACE_ND", "BROADCAST_ARGS", "BROADCAST_TO", "CUMSUM", "ELU", "EMBEDDING_LOOKUP"),
    *("FILL", "GATHER_ND", "SPACE_TO_BATCH_ND", "LOG_SOFTMAX"),
}


@pytest.mark.parametrize("dtype", [DType.INT8, DType.INT16], ids=str)
def test_tflm_runs_each_declared_quantised_operator(dtype: DType) -> None:
    run = set()
    for name, _, model in tflite_cases.cases(dtype.value):
        used = summarise(model, ModelFormat.TFLITE)
        kinds = {(use.name, use.dtype) for use in used.operators}
        if name not in OPERATORS[dtype] or name in _ELSEWHERE or (name, dtype) not in kinds:
            continue
        Oracle(model).run([np.ones(t.shape, t.dtype.value) for t in used.inputs], 1)
        run.add(name)
    assert set(OPERATORS[dtype]) - run <= _ELSEWHERE
