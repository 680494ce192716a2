"""The generated inputs of tree ensembles reach all leaves, and both sides of every threshold."""

from __future__ import annotations

import tracemalloc

import numpy as np
import pytest
from onnx import TensorProto
from onnx.helper import make_node

from tests.support.faults import tree_faults
from tests.support.models.builders import onnx_model
from tinymlaas.client.orders.model_files import load_job_model
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import jobs
from tinymlaas.module.verify.reference.onnx_hints import onnx_hints
from tinymlaas.module.verify.reference.runners import ModelFiles

FLOAT = TensorProto.FLOAT
LIMIT = np.float32(21.3)
BELOW, ABOVE = np.nextafter(LIMIT, np.float32([0, 99]))


def generate(mode: str, limit: float, *, before=(), after=(), kind=FLOAT, missing=0) -> np.ndarray:
    """Return the values of feature 1 that are tried where feature 0 leads to its branch."""
    trees = make_node(
        "TreeEnsembleRegressor",
        ["features" if before else "x"],
        ["y"],
        domain="ai.onnx.ml",
        n_targets=1,
        nodes_treeids=[0] * 5,
        nodes_nodeids=range(5),
        nodes_featureids=[0, 0, 1, 0, 0],
        nodes_values=[100.0, 0.0, float(limit), 0.0, 0.0],
        nodes_modes=["BRANCH_LEQ", "LEAF", f"BRANCH_{mode}", "LEAF", "LEAF"],
        nodes_truenodeids=[1, 0, 3, 0, 0],
        nodes_falsenodeids=[2, 0, 4, 0, 0],
        nodes_missing_value_tracks_true=[missing, 0, missing, 0, 0],
        target_treeids=[0] * 3,
        target_nodeids=[1, 3, 4],
        target_ids=[0] * 3,
        target_weights=[1.0, 2.0, 3.0],
    )
    outputs = {"y": ((1, 1), FLOAT)} | ({"z": ((1, 1), TensorProto.INT64)} if after else {})
    ends, constants = ({"x": ((1, 2), kind)}, outputs), {"c": np.float32([1, 0.3])}
    model = onnx_model([*before, trees, *after], *ends, constants, domains=["ai.onnx.ml"])
    found = inspect(model.SerializeToString(), "trees")
    vectors = jobs.generate_vectors(
        ModelFiles(found.summary, found.model), jobs.Effort.ONE_REFERENCE
    )
    assert vectors.needed <= len(vectors.inputs[0])
    assert set(vectors.answers.outputs[0].ravel()) == {1, 2, 3}
    rows = vectors.inputs[0][:, 0]
    return rows[rows[:, 0] > 100, 1]


@pytest.mark.parametrize(
    ("mode", "limit", "wanted"),
    [
        ("LEQ", LIMIT, {LIMIT, ABOVE}),
        ("GT", LIMIT, {LIMIT, ABOVE}),
        ("LT", LIMIT, {BELOW, LIMIT}),
        ("GTE", LIMIT, {BELOW, LIMIT}),
        ("EQ", 7, {7, 8}),
        ("NEQ", 7, {7, 8}),
    ],
)
def test_a_branch_gets_the_values_on_both_sides_of_its_test(mode, limit, wanted) -> None:
    assert wanted <= set(generate(mode, limit))


@pytest.mark.parametrize(("mode", "side"), [("LEQ", 1), ("LT", -1)])
def test_beside_zero_lies_a_normal_number(mode: str, side: int) -> None:
    tried, tiny = generate(mode, 0), np.finfo(np.float32).tiny
    assert set(tried[np.abs(tried) <= tiny]) == {0, side * tiny}


def test_integers_lie_on_both_sides_of_a_fraction() -> None:
    cast = make_node("Cast", ["x"], ["features"], to=FLOAT)
    assert {1000, 1001} <= set(generate("LEQ", 1000.7, before=[cast], kind=TensorProto.INT32))


def test_a_scaled_feature_lies_close_to_both_sides() -> None:
    tried = generate("LEQ", LIMIT, before=[make_node("Mul", ["x", "c"], ["features"])])
    distances = tried * 0.3 - LIMIT
    assert {-1, 1} <= set(np.sign(distances[(abs(distances) > 1e-5) & (abs(distances) < 1e-3)]))


def test_features_are_followed_through_an_imputer() -> None:
    imputer = [
        make_node("IsNaN", ["x"], ["absent"]),
        make_node("Where", ["absent", "c", "x"], ["features"]),
    ]
    assert {LIMIT, ABOVE} <= set(generate("LEQ", LIMIT, before=imputer))


@pytest.mark.parametrize("encoded_first", [False, True])
@pytest.mark.parametrize("encoder", ["OrdinalEncoder", "OneHotEncoder"])
def test_inputs_cover_numeric_splits_behind_a_column_transformer(encoder, encoded_first) -> None:
    pytest.importorskip("skl2onnx", reason="skl2onnx (extra dev) is not installed")
    from sklearn import compose, pipeline, preprocessing, tree

    random = np.random.default_rng(0)
    # Far from 0, where random inputs all end in one leaf.
    rows = np.c_[random.normal((300, 1500), (2, 100), (400, 2)), random.integers(3, size=400)]
    parts = [("passthrough", [0, 1]), (getattr(preprocessing, encoder)(), [2])]
    model = pipeline.make_pipeline(
        compose.make_column_transformer(*parts[:: -1 if encoded_first else 1]),
        tree.DecisionTreeRegressor(max_depth=5, random_state=0),
    ).fit(rows, 50 * rows[:, 0] + rows[:, 1] + 500 * (rows[:, 2] == 1) * (rows[:, 0] > 302))
    found = inspect(load_job_model(model, Options("host", None)).data, "trees")
    vectors = jobs.generate_vectors(
        ModelFiles(found.summary, found.model), jobs.Effort.ONE_REFERENCE
    )
    tried, nodes = vectors.inputs[0][:, 0], model[-1].tree_
    assert vectors.needed > len(tried)  # the leaves behind a category are left to chance

    # The leaves that scikit-learn reaches with the numbers tried, whatever their category.
    reached = set()
    for category in range(3):
        table = np.c_[tried[:, :2], np.full(len(tried), category)]
        reached |= set(model[-1].apply(model[0].transform(table)))
    assert len(reached) == nodes.n_leaves > 20


@pytest.mark.parametrize("kind", ["Reshape", "Concat"])
def test_input_tracing_does_not_copy_a_large_tensor_for_each_node(kind: str) -> None:
    size, uses = 100_000, 40
    if kind == "Reshape":
        nodes = [make_node("Reshape", ["w", "row"], [f"part{n}"]) for n in range(uses)]
    else:
        nodes = [make_node("Relu", ["x"], [f"part{n}"]) for n in range(uses)]
    nodes.append(make_node("Concat", ["x", *(each.output[0] for each in nodes)], ["y"], axis=0))
    ends = {"x": ((1, size), FLOAT)}, {"y": ((uses + 1, size), FLOAT)}
    constants = {"w": np.ones(size, np.float32), "row": np.int64([1, size])}
    found = inspect(onnx_model(nodes, *ends, constants).SerializeToString(), "wide")
    tracemalloc.start()
    try:
        onnx_hints(found.model, found.summary)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 4 * size * uses


def test_nan_is_tried_only_where_its_effect_is_defined() -> None:
    assert np.isnan(generate("LEQ", LIMIT, missing=1)).any()
    assert not np.isnan(generate("LEQ", LIMIT)).any()
    largest = make_node("ArgMax", ["x"], ["z"], axis=1)
    assert not np.isnan(generate("LEQ", LIMIT, missing=1, after=[largest])).any()


@pytest.mark.parametrize(
    "name",
    [
        name if name == "xgboost-digits" else pytest.param(name, marks=pytest.mark.slow)
        for name in tree_faults.MODELS
    ],
)
def test_faults_in_one_branch_of_a_trained_model_are_caught(name: str) -> None:
    _, planted, caught = tree_faults.measure(name, seed=0, faults=40, board="nucleo-f446re")
    assert planted.total() == 40
    assert caught.total() >= 38
