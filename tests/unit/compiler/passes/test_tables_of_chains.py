"""Chains of element-wise int8 operators become one table, whose results equal TFLM's."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tests.support.compiler.operators.networks import KIND, both, kinds
from tests.support.compiler.operators.options import AddOptions, MulOptions
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.compiler.layers import ElementwiseLayer, LutLayer

_SHAPE = (1, 10, 20)


def _binary(model: Model, name: str, a: int, b: int, scale: float, zero: int) -> int:
    options = AddOptions(0) if name == "ADD" else MulOptions(0)
    return model.op(name, (a, b), T(_SHAPE, "int8", scale, zero), options)


def _swish(model: Model, x: int, gate: int) -> int:
    share = model.op("LOGISTIC", (gate,), T(model.tensors[gate].shape, "int8", 1 / 256, -128))
    return _binary(model, "MUL", x, share, KIND[1] / 2, -100)


def test_a_chain_like_that_of_gelu_becomes_one_table(tmp_path: Path) -> None:
    model = Model()
    x, slope = model.input(T(_SHAPE, *KIND)), model.add(T((1,), "int8", 0.01, 0, np.int8([80])))
    square = _binary(model, "MUL", x, x, 64 * KIND[1] ** 2, -128)
    factor = _binary(model, "ADD", square, slope, 70 * KIND[1] ** 2 + 0.004, -128)
    model.outputs.append(_swish(model, x, _binary(model, "MUL", x, factor, 2 * KIND[1], 3)))
    with_, without = both(model, tmp_path, "activation-fusion")
    assert list(kinds(with_)) == [LutLayer]
    assert ElementwiseLayer in kinds(without)


def test_an_operation_on_two_tensors_stays(tmp_path: Path) -> None:
    model = Model()
    model.outputs.append(_swish(model, *(model.input(T(_SHAPE, *KIND)) for _ in range(2))))
    assert ElementwiseLayer in kinds(both(model, tmp_path, "activation-fusion")[0])


def test_a_constant_that_differs_between_channels_ends_a_chain(tmp_path: Path) -> None:
    model = Model()
    x = model.input(T(_SHAPE, *KIND))
    slopes = model.add(T((20,), "int8", 0.05, 0, np.arange(20, dtype=np.int8)))
    model.outputs.append(_swish(model, x, _binary(model, "MUL", x, slopes, *KIND[1:])))
    assert list(kinds(both(model, tmp_path, "activation-fusion")[0])).count(ElementwiseLayer) == 2
