"""The int8 softmax of Helium and of Xtensa equals TensorFlow Lite Micro's."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.int8_graphs import S3, draw_samples, find_wrong_outputs
from tests.support.compiler.operators.options import SoftmaxOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.optional import optional
from tinymlaas.targets import xtensa

_NEEDS_XTENSA = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)
pytestmark = pytest.mark.parametrize(
    ("target", "call"),
    [
        pytest.param(CORES["m55"], "nn_softmax_mve(in", id="m55"),
        pytest.param(S3, "nn_softmax_by_tops(in", id="s3", marks=_NEEDS_XTENSA),
    ],
)


def add_softmax(model: Model, shape: tuple[int, int], scale: float) -> None:
    x, shares = model.input(T(shape, "int8", scale, 3)), T(shape, "int8", 1 / 256, -128)
    model.outputs.append(model.op("SOFTMAX", (x,), shares, SoftmaxOptions(1.0)))


def test_softmax_of_random_rows_equals_tflm(target, call, tmp_path):
    model, random = Model(), np.random.default_rng(0)
    for size in (2, 4, 5, 6, 7, *random.integers(8, 200, 8).tolist(), 511):
        add_softmax(model, (2000 // size, size), 10 ** random.uniform(-3, 0))
    _, ran = simulate(model.to_bytes(), target, tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []
    assert call in (tmp_path / "out/model.c").read_text()


@pytest.mark.wide("5-m55")
@pytest.mark.parametrize("size", range(4, 10))
def test_only_softmax_of_a_module_builds_with_its_size_as_a_constant(size, target, call, tmp_path):
    add_softmax(model := Model(), (64, size), 0.1)
    _, ran = simulate(model.to_bytes(), target, tmp_path, draw_samples(model))
    assert find_wrong_outputs(model, ran.outputs) == []
    assert call in (tmp_path / "out/model.c").read_text()


def test_a_long_row_has_shares_of_zero_and_of_one(target, call, tmp_path):
    add_softmax(model := Model(), (2, 1500), 0.5)
    x = np.full((2, 1500), -128, np.int8)
    x[1, -1] = 127
    _, ran = simulate(model.to_bytes(), target, tmp_path, [[x]])
    np.testing.assert_array_equal(ran.outputs[0][0], x)
    assert call in (tmp_path / "out/model.c").read_text()
