"""Operators on int16 activations with int8 weights ("int16x8"), compared with TFLM at random."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.draws import weights
from tests.support.compiler.operators.options import Conv2DOptions
from tests.support.compiler.operators.random_cases import Case, amounts, check
from tests.support.compiler.operators.random_int16 import CASES
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.compiler.layers import ConvS16Layer


@amounts
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_random_int16_operators_match_tflm(case: Case, wanted: int, tmp_path: Path) -> None:
    check(case, tmp_path, wanted)


def test_int16_padding_is_fused_into_the_convolution(tmp_path: Path) -> None:
    model, rng, kind = Model(), np.random.default_rng(2), ("int16", 0.001)
    source = model.input(T((1, 6, 7, 3), *kind))
    amounts = np.array([[0, 0], [2, 1], [1, 2], [0, 0]], np.int32)
    numbers = source, model.add(T(amounts.shape, "int32", data=amounts))
    padded = model.op("PAD", numbers, T((1, 9, 10, 3), *kind))
    data = weights(rng, (4, 3, 3, 3))
    filters = model.add(T(data.shape, "int8", 0.01, data=data))
    options = Conv2DOptions(1, 1, 1, 1, 1, 0)
    target = T((1, 7, 8, 4), "int16", 0.004)
    model.outputs.append(model.op("CONV_2D", (padded, filters), target, options))
    content = model.to_bytes()
    given = [rng.integers(-32768, 32768, (1, 6, 7, 3)).astype(np.int16)]
    module = compiled(content, tmp_path)
    assert [type(step.layer) for step in module.built.program.steps] == [ConvS16Layer]
    assert_equal(module.run(given), Oracle(content).run(given, 1))
