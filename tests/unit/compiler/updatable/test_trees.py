"""The code of one tree ensemble or SVM computes another, of any size up to its capacity."""

from __future__ import annotations

import re

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.compiler.kernels.forests import CHECKED, NO_FPU
from tests.support.compiler.operators.running import HOST, Module
from tests.support.pairwise import choose_count
from tests.support.random_trees import Ensembles
from tests.support.updatable import stored_layout
from tests.unit.compiler.updatable.ensembles import (
    ModuleWithConstants,
    build_onnx,
    draw_regressor,
    open_session,
    static,
)
from tinymlaas.compiler.packers import trees
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.compile_model import encode_model


def read_facts(module: ModuleWithConstants) -> dict[str, int]:
    (packed,) = stored_layout(module.built).packed
    words = module.constants.view(np.int32)[packed.arrays["facts"].offset // 4 :]
    return dict(zip(trees.FACTS, words.tolist(), strict=False))


@pytest.mark.parametrize(
    ("target", "targets", "aggregate", "features"),
    [(HOST, 3, "SUM", 5), (NO_FPU, 1, "AVERAGE", 5), (NO_FPU, 2, "SUM", 2100)],
)
def test_one_code_computes_ensembles_of_every_form_to_the_bit(
    target, targets, aggregate, features, tmp_path
):
    shared = {"targets": targets, "aggregate": aggregate, "features": features}
    first = build_onnx(draw_regressor(0, 3, 1, **shared), target, capacity="300000")
    module, rng, forms = ModuleWithConstants(first, tmp_path, CHECKED), np.random.default_rng(0), []
    inputs = rng.choice([*rng.normal(size=30), np.nan, np.inf, -np.inf, -0.0], (40, 1, features))
    later = [
        draw_regressor(1, 3, 0, **shared),
        draw_regressor(2, 70, 3, **shared, dense=True),
        draw_regressor(3, 40, 2, **shared, sides=[0]),
        draw_regressor(4, 40, 2, **shared, sides=[1], scale=1e-40),
        draw_regressor(5, 3, 10 if features > 5 else 2, **shared, scale=1e37),
    ]
    for model in later:
        assert build_onnx(model, target, capacity="300000").source == first.source
        module.take(model)
        forms.append(read_facts(module))
        session = open_session(model)
        for x in inputs.astype(np.float32):
            np.testing.assert_array_equal(module.run([x]), session.run(None, {"x": x}))
    assert {each["keys"] for each in forms} == ({0} if features > 5 else {0, 1, 2})
    assert {each["wide"] for each in forms} == ({0, 1} if features > 5 else {0})


def compare_random_ensembles(seed, size, folder, monkeypatch):
    """These have sets, special numbers, every aggregate, and all of ONNX's kinds of classifier."""
    monkeypatch.setattr(trees, "_VISITS_PER_KEY", 0 if seed % 2 else 10**9)
    if seed % 4 >= 2:  # all branches are wide
        monkeypatch.setattr(trees, "link_fields", lambda _: (8, 1))
    ensembles = Ensembles(seed, size)
    model = ensembles.model.SerializeToString()
    built = build_onnx(model, NO_FPU if seed % 3 else HOST, capacity="20000", specialise="off")
    module, session = Module(built, folder, CHECKED), open_session(model)
    for x in ensembles.inputs(60):
        for got, wanted in zip(module.run([x]), session.run(None, {"x": x}), strict=True):
            np.testing.assert_allclose(got, wanted, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("seed", [1, 2])
def test_random_ensembles_match_onnxruntime(seed, tmp_path, monkeypatch):
    compare_random_ensembles(seed, 6, tmp_path, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [n for n in range(100, 100 + choose_count(4, long=15)) if n % 5 != 4],  # not in float64
)
def test_many_random_ensembles_match_onnxruntime(seed, tmp_path, monkeypatch):
    compare_random_ensembles(seed, 30, tmp_path, monkeypatch)


def test_the_note_states_the_capacity_and_a_larger_model_is_refused_with_both_sizes():
    built = build_onnx(draw_regressor(0, 20, 4))
    (note,) = built.module.codes[0].notes
    needed, capacity = (int(n.replace(",", "")) for n in re.findall(r"([\d,]+) B", note))
    assert 1.5 * needed <= capacity < 1.5 * needed + 1024
    layout, fmt = stored_layout(built), ModelFormat.ONNX
    assert len(encode_model(layout, static(draw_regressor(1, 30, 4)), fmt, None)) < capacity + 128
    wanted = rf"take {2 * needed:,} B, and the capacity is {capacity:,} B; train fewer .* firmware"
    with pytest.raises(UnsupportedModel, match=wanted):
        encode_model(layout, static(draw_regressor(1, 40, 4)), fmt, None)
    with pytest.raises(UnsupportedModel, match=r"capacity is 1,000 B: .* larger --capacity"):
        build_onnx(draw_regressor(0, 20, 4), capacity="1000")
    with pytest.raises(UnsupportedModel, match=r"the limit is 16,777,216 B"):
        build_onnx(draw_regressor(0, 20, 4), capacity=str(3 << 30))


def test_trees_that_are_combined_in_another_way_are_refused():
    layout = stored_layout(build_onnx(draw_regressor(0, 2, 2)))
    averaged = static(draw_regressor(0, 2, 2, aggregate="AVERAGE"))
    with pytest.raises(UnsupportedModel, match=r"the average of all votes, and the module the sum"):
        encode_model(layout, averaged, ModelFormat.ONNX, None)


@pytest.mark.parametrize(
    "options", [{}, {"max-ram": "8000"}, {"max-ram": "100"}, {"objective": "ram"}]
)
def test_the_capacity_holds_under_any_limit_on_ram(options: dict[str, str]):
    random = np.random.default_rng(0)
    svm = {
        "kernel_type": "RBF",
        "kernel_params": [0.1, 0.0, 3.0],
        "n_supports": 4,
        "support_vectors": random.normal(size=4 * 32).tolist(),
        "coefficients": random.normal(size=4).tolist(),
        "rho": [0.1],
    }
    nodes = [
        helper.make_node("Conv", ["x", "w"], ["a"], pads=[1] * 4),
        helper.make_node("MaxPool", ["a"], ["b"], kernel_shape=[8, 8], strides=[8, 8]),
        helper.make_node("Flatten", ["b"], ["c"]),
        helper.make_node("SVMRegressor", ["c"], ["y"], domain="ai.onnx.ml", **svm),
    ]
    x = helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, 1, 16, 16])
    y = helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, 1])
    w = helper.make_tensor("w", TensorProto.FLOAT, [8, 1, 3, 3], random.normal(size=72))
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 1)]
    graph = helper.make_graph(nodes, "net", [x], [y], [w])
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()
    built = build_onnx(model, NO_FPU, capacity="40000", **options)
    assert len(built.module.block.content) > 40_000
