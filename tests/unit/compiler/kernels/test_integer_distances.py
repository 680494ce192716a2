"""SVMs and distances in integer arithmetic, against NumPy in float64."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.operators.running import Module
from tests.unit.compiler.kernels.float_inputs import CHECKED, INPUTS, normal, spread
from tinymlaas.compiler.build import assemble
from tinymlaas.compiler.kernels.soft_float.layers import is_soft_float_kernel
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.tensors import DType


def load(layer, source, results, core, folder) -> Module:
    ends = [(source, DType.FLOAT32), *results]
    values = {n: Value(name=f"v{n}", shape=end[0], dtype=end[1]) for n, end in enumerate(ends)}
    outputs = tuple(range(1, len(ends)))
    steps = (Step(layer, (0,), outputs, "layer"),)
    program = Program(values=values, steps=steps, inputs=(0,), outputs=outputs)
    built = assemble(program, "m_run", CapabilityClass(core=core), Switches())
    assert is_soft_float_kernel(built.module.codes[0])
    return Module(built, folder, (*CHECKED, "-lm"))


@pytest.mark.parametrize(
    ("core", "power", "features", "draw"),
    [
        (Core.CORTEX_M0PLUS, 2, 67, normal),
        (Core.CORTEX_M0PLUS, 2, 3, spread(-20, 20)),
        (Core.RV32IMC, 2, 9, lambda rng, shape: 1000 + normal(rng, shape)),
        (Core.CORTEX_M3, 1, 31, spread(-149, 20)),
    ],
)
def test_distances_keep_their_relative_precision(core, power, features, draw, tmp_path):
    rng = np.random.default_rng(features)
    points = draw(rng, (12, features)).astype(np.float32)
    points[0] = np.abs(points).max()  # against its negative, the largest difference there can be
    layer = DistanceLayer(2, points, power)
    module = load(layer, (2, features), [((12, 2), DType.FLOAT32)], core, tmp_path)
    near = [points[:2], -points[:2], *(points[2:4] * (1 + 2.0**-n) for n in range(1, 24))]
    with np.errstate(all="ignore"):
        for x in (*near, *(each(rng, (2, features)) for each in (*INPUTS, draw) * 3)):
            rows = x.astype(np.float32)
            exact = (np.abs(rows.astype(np.float64) - points[:, None]) ** power).sum(axis=2)
            exact[exact > np.finfo(np.float32).max] = np.inf
            np.testing.assert_allclose(module.run([rows])[0], exact, rtol=2e-6, atol=1e-43)


@pytest.mark.parametrize("kernel", ["rbf", "poly", "sigmoid"])
def test_svm_decisions_follow_libsvms_formula(kernel, tmp_path):
    """The layout of the coefficients is that of svm_predict_values in libsvm's svm.cpp."""
    rng, ends = np.random.default_rng(1), np.int32([19, 20, 55])
    vectors, coefficients = (rng.normal(size=each).astype("f4") for each in ((55, 7), (55, 2)))
    numbers = vectors, ends, coefficients, np.float32([0.5, -1, 2]), np.int64([4, 5, 6])
    layer = SvmLayer(1, kernel, 0.125, 0.25, 3, *numbers)
    results = [((1,), DType.INT64), ((1, 3), DType.FLOAT32)]
    module = load(layer, (1, 7), results, Core.CORTEX_M0PLUS, tmp_path)
    own = np.split(np.arange(55), ends[:2])
    unusual = vectors[:1], np.zeros((1, 7)), np.full((1, 7), 1e-42), np.full((1, 7), np.nan)
    for x in np.float32([*unusual, *rng.normal(size=(20, 1, 7))]):
        inner = 0.125 * vectors.astype(float) @ x[0] + 0.25
        near = np.exp(-0.125 * ((vectors.astype(float) - x) ** 2).sum(axis=1))
        k = {"rbf": near, "poly": inner**3, "sigmoid": np.tanh(inner)}[kernel]
        exact = [
            k[own[i]] @ coefficients[own[i], j - 1] + k[own[j]] @ coefficients[own[j], i]
            for i, j in ((0, 1), (0, 2), (1, 2))
        ]
        got = module.run([x])[1][0]
        np.testing.assert_allclose(got, exact + layer.intercepts, rtol=1e-5, atol=1e-5)
