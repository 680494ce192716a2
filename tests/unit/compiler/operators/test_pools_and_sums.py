"""Pools, softmax, element-wise arithmetic and reductions, compared with TFLM at random."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.options import SoftmaxOptions
from tests.support.compiler.operators.random_cases import Case, amounts, check
from tests.support.compiler.operators.random_pools_and_sums import CASES
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T


@amounts
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_random_pools_and_reductions_match_tflm(case: Case, wanted: int, tmp_path: Path) -> None:
    check(case, tmp_path, wanted)


@pytest.mark.parametrize("scale", [16.0, 31.0, 32.0, 1e4, 1e20])
def test_softmax_of_a_scale_beyond_its_multiplier_equals_tflm(scale: float, tmp_path: Path) -> None:
    """TFLM limits the multiplier to 2^31 - 1: from then on only the largest elements count."""
    model = Model()
    source = model.input(T((3, 5), "int8", scale, 3))
    target = T((3, 5), "int8", 1 / 256, -128)
    model.outputs.append(model.op("SOFTMAX", (source,), target, SoftmaxOptions(1.0)))
    data = model.to_bytes()
    given = [np.array([[1, 2, 3, 3, 2], [0] * 5, [-128, 127, 126, 125, 127]], np.int8)]
    assert_equal(compiled(data, tmp_path).run(given), Oracle(data).run(given, 1))
