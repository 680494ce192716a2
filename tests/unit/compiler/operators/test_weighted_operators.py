"""Convolution, depthwise and fully connected layers, compared with TFLM at random."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.options import BatchMatMulOptions, FullyConnectedOptions
from tests.support.compiler.operators.random_cases import Case, amounts, check
from tests.support.compiler.operators.random_weighted_operators import CASES
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier, requantize


@amounts
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_random_convolution_and_dense_layers_match_tflm(
    case: Case, wanted: int, tmp_path: Path
) -> None:
    check(case, tmp_path, wanted)


def test_sums_on_rounding_ties_match_tflm(tmp_path: Path) -> None:
    """A multiplier that is wrong by 2^-25 changes one output in a million, such as these."""
    source, weight, target = (np.float32(value) for value in (0.05, 0.0024805285, 0.05))
    exact = float(source) * float(weight) / float(target)
    near = float(source * weight) / float(target)
    halves = (np.arange(-120, 120) + 0.5) / exact
    sums = np.unique(np.rint(halves[:, None] + np.arange(-9, 10) / 9 / exact / 256).astype(int))
    telling = [
        value
        for value in sums.tolist()
        if requantize(value, *quantize_multiplier(exact))
        != requantize(value, *quantize_multiplier(near))
    ]
    assert telling
    model, count = Model(), len(telling)
    given = model.input(T((1, 1), "int8", source, 0))
    weights = model.add(T((count, 1), "int8", weight, 0, np.ones((count, 1))))
    bias = model.add(T((count,), "int32", source * weight, 0, np.array(telling)))
    options = FullyConnectedOptions(0, 0, False)
    output = T((1, count), "int8", target, 0)
    model.outputs.append(model.op("FULLY_CONNECTED", (given, weights, bias), output, options))
    zeros, data = [np.zeros((1, 1), np.int8)], model.to_bytes()
    assert_equal(compiled(data, tmp_path).run(zeros), Oracle(data).run(zeros, 1))


def test_products_on_rounding_ties_match_tflm(tmp_path: Path) -> None:
    """With these scales it matters whether their product is a float32; rows give all sums."""
    model, sums = Model(), np.arange(1 << 16)
    rows = np.stack([sums // 127 // 4 - 2] * 4 + [sums // 127 % 4, sums % 127], axis=1)
    column = T((6, 1), "int8", 0.0024805285, 0, np.array([[127]] * 5 + [[1]]))
    inputs = model.input(T(rows.shape, "int8", 0.05)), model.add(column)
    target = T((len(rows), 1), "int8", 0.05, -128)
    model.outputs.append(model.op("BATCH_MATMUL", inputs, target, BatchMatMulOptions()))
    data, given = model.to_bytes(), [rows.astype(np.int8)]
    assert_equal(compiled(data, tmp_path).run(given), Oracle(data).run(given, 1))
