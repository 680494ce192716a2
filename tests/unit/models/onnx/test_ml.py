"""Classical learning: trees, linear models and their outputs of text, as skl2onnx writes them."""

from __future__ import annotations

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper

from tests.support.random_trees import Ensembles
from tests.unit.models.onnx.ml_models import FEATURES, ml, model, run, value
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, TreeSummary
from tinymlaas.models import missing_values
from tinymlaas.models.graph.from_onnx.decompositions.trees import REWRITES
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.tree_reading import read_ensemble
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import fix_shapes, inspect

RNG = np.random.default_rng(17)


def leaves_and_branches(depth: int) -> list[tuple[int, int, int]]:
    """(number, true, false) of a full tree's nodes in its own numbering; a leaf leads to 0."""
    inner = 2**depth - 1
    return [
        (index, 2 * index + 1, 2 * index + 2) if index < inner else (index, 0, 0)
        for index in range(2 * inner + 1)
    ]


def trees(kind: str, depths=(3, 1, 0, 2), mode="BRANCH_LEQ", columns=3, **more) -> dict:
    """The attributes of an ensemble with thresholds and votes drawn at random."""
    nodes = [(tree, *node) for tree, d in enumerate(depths) for node in leaves_and_branches(d)]
    leaves = [(tree, number) for tree, number, true, _ in nodes if not true]
    votes = [(*leaf, column) for leaf in leaves for column in range(columns)]
    attributes = {
        "nodes_treeids": [node[0] for node in nodes],
        "nodes_nodeids": [node[1] for node in nodes],
        "nodes_truenodeids": [node[2] for node in nodes],
        "nodes_falsenodeids": [node[3] for node in nodes],
        "nodes_featureids": [int(RNG.integers(FEATURES)) for _ in nodes],
        "nodes_values": [float(value) for value in RNG.normal(size=len(nodes)).astype("f4")],
        "nodes_modes": [mode if node[2] else "LEAF" for node in nodes],
        f"{kind}_treeids": [vote[0] for vote in votes],
        f"{kind}_nodeids": [vote[1] for vote in votes],
        f"{kind}_ids": [vote[2] for vote in votes],
        f"{kind}_weights": [float(value) for value in RNG.random(len(votes)).astype("f4")],
    }
    return attributes | more


def without_trees(data: bytes) -> bytes:
    """Return the model as other compilers get it: with ONNX's own operators in place of trees."""
    walk = Rewriter(data, REWRITES)
    assert not any(node.domain for node in walk.nodes)
    return walk.submodel(walk.inputs, walk.outputs).SerializeToString()


def check(data: bytes, near: float = 1e-6) -> tuple[str, ...]:
    """Compare every row with what onnxruntime makes of the operators themselves."""
    found = inspect(data, "m.onnx")
    assert not any("." in use.name and "Tree" not in use.name for use in found.summary.operators)
    rewritten = without_trees(found.model)
    for x in RNG.normal(size=(50, 1, FEATURES)).astype("f4"):
        for got, wanted in zip(run(rewritten, x), run(data, x), strict=True):
            np.testing.assert_allclose(got, wanted, rtol=1e-5, atol=near)
    return found.notes


@pytest.mark.parametrize("mode", ["BRANCH_LEQ", "BRANCH_LT", "BRANCH_GTE", "BRANCH_GT"])
@pytest.mark.parametrize("how", ["SUM", "AVERAGE"])
def test_tree_ensemble_regressor_keeps_its_results(mode, how):
    node = ml(
        "TreeEnsembleRegressor",
        **trees("target", mode=mode, n_targets=3, aggregate_function=how, base_values=[1.0, 2, 3]),
    )
    assert check(model([node], [value("y", shape=(1, 3))])) == ()


@pytest.mark.parametrize("transform", ["NONE", "LOGISTIC", "SOFTMAX"])
def test_tree_ensemble_classifier_keeps_its_results(transform):
    labels = {"classlabels_int64s": [2, 5, 7], "post_transform": transform}
    node = ml("TreeEnsembleClassifier", outputs="label y", **trees("class", **labels))
    outputs = [value("label", TensorProto.INT64, (1,)), value("y", shape=(1, 3))]
    assert check(model([node], outputs)) == ()


@pytest.mark.parametrize("transform", ["NONE", "LOGISTIC"])
@pytest.mark.parametrize("sign", [1, -1])
def test_binary_tree_classifier_with_one_score_keeps_its_results(transform, sign):
    """As gradient boosting has them: what the other class gets depends on the votes' signs."""
    attributes = trees("class", columns=1, classlabels_int64s=[0, 1], post_transform=transform)
    weights = [weight / 4 for weight in attributes["class_weights"]]
    attributes["class_weights"] = [w * sign if i % 2 else w for i, w in enumerate(weights)]
    node = ml("TreeEnsembleClassifier", outputs="label y", **attributes)
    outputs = [value("label", TensorProto.INT64, (1,)), value("y", shape=(1, 2))]
    check(model([node], outputs))


def test_missing_values_follow_the_branch_that_the_tree_specifies():
    ways = [int(bit) for bit in RNG.integers(2, size=26)]
    attributes = trees("target", n_targets=3)
    attributes["nodes_missing_value_tracks_true"] = (ways * 2)[: len(attributes["nodes_modes"])]
    data = model([ml("TreeEnsembleRegressor", **attributes)], [value("y", shape=(1, 3))])
    found = inspect(data, "m.onnx")
    assert missing_values.model_accepts_nan(found.summary)
    rewritten = without_trees(found.model)
    for x in RNG.normal(size=(40, 1, FEATURES)).astype("f4"):
        x[0, RNG.integers(FEATURES)] = np.nan
        np.testing.assert_allclose(run(rewritten, x)[0], run(data, x)[0], rtol=1e-5)


def test_summary_lists_tree_ensembles_unexpanded():
    attributes = trees("class", classlabels_int64s=[2, 5, 7])
    node = ml("TreeEnsembleClassifier", outputs="label y", **attributes)
    data = model([node], [value("label", TensorProto.INT64, (1,)), value("y", shape=(1, 3))])
    summary = inspect(data, "m.onnx").summary
    assert [use.name for use in summary.operators] == ["ai.onnx.ml.TreeEnsembleClassifier"]
    assert summary.trees == TreeSummary(count=4, nodes=26, depth=3, missing_values=False)
    assert summary.stays_float
    assert not missing_values.model_accepts_nan(summary)


@pytest.mark.parametrize("seed", range(5))
def test_trees_rewritten_for_other_compilers_keep_their_results(seed):
    ensembles = Ensembles(seed, 8)
    static = fix_shapes(ensembles.model.SerializeToString(), ModelFormat.ONNX, {}).model
    walk = Rewriter(static, REWRITES)
    assert not any(node.domain for node in walk.nodes)
    ours = OnnxReference(walk.submodel(walk.inputs, walk.outputs).SerializeToString())
    right = OnnxReference(static)
    for x in ensembles.inputs(20):
        for got, wanted in zip(ours.run([x]), right.run([x]), strict=True):
            np.testing.assert_allclose(got, wanted, rtol=1e-4, atol=1e-5)


def chain(depth: int, loops: bool = False) -> bytes:
    """One tree in which each branch has a leaf on its left. The last may lead back up."""
    branches, size = range(0, 2 * depth, 2), 2 * depth + 1
    leaves = [*range(1, size, 2), size - 1]
    falses = [at + 2 if at in branches else 0 for at in range(size)]
    if loops:
        falses[size - 3] = 2
    attributes = {
        "nodes_treeids": [0] * size,
        "nodes_nodeids": range(size),
        "nodes_truenodeids": [at + 1 if at in branches else 0 for at in range(size)],
        "nodes_falsenodeids": falses,
        "nodes_featureids": [0] * size,
        "nodes_values": [float(at) for at in range(size)],
        "nodes_modes": ["BRANCH_LEQ" if at in branches else "LEAF" for at in range(size)],
        "target_treeids": [0] * len(leaves),
        "target_nodeids": leaves,
        "target_ids": [0] * len(leaves),
        "target_weights": [float(at) for at in leaves],
    }
    return model([ml("TreeEnsembleRegressor", n_targets=1, **attributes)], [value("y")])


def test_too_deep_or_cyclic_tree_is_refused():
    assert inspect(chain(256), "m.onnx").summary.trees.depth == 256
    with pytest.raises(UnsupportedModel, match="more than 256 levels deep"):
        inspect(chain(2000), "m.onnx")
    with pytest.raises(InvalidModel, match="a branch leads back to itself"):
        inspect(chain(5, loops=True), "m.onnx")


@pytest.mark.parametrize("norm", ["L1", "L2", "MAX"])
def test_normalizer_keeps_its_results(norm):
    check(model([ml("Normalizer", norm=norm)], [value("y", shape=(1, FEATURES))]))


def test_scaler_and_linear_classifier_keep_their_results():
    nodes = [
        ml("Scaler", outputs="s", offset=[0.5, 0, 1, 2], scale=[1.0, 2, 3, 4]),
        ml(
            "LinearClassifier",
            "s",
            "label p",
            coefficients=[float(w) for w in RNG.normal(size=3 * FEATURES)],
            intercepts=[0.1, 0.2, 0.3],
            classlabels_ints=[0, 1, 2],
            post_transform="LOGISTIC",
        ),
        ml("Normalizer", "p", norm="L1"),
    ]
    outputs = [value("label", TensorProto.INT64, (1,)), value("y", shape=(1, 3))]
    check(model(nodes, outputs), near=1e-3)  # where all scores are tiny, their sum is too


def test_linear_regressor_keeps_its_results():
    weights = [float(w) for w in RNG.normal(size=2 * FEATURES)]
    node = ml("LinearRegressor", coefficients=weights, intercepts=[1.0, -1.0], targets=2)
    check(model([node], [value("y", shape=(1, 2))]))


@pytest.mark.parametrize(
    ("labels", "order"),
    [
        ({"classlabels_int64s": [0, 1, 2]}, "0, 1, 2"),
        ({"classlabels_strings": ["still", "walks", "läuft"]}, "'still', 'walks', 'läuft'"),
    ],
)
def test_zipmap_becomes_a_score_row_and_text_labels_are_dropped(labels, order):
    """The default of skl2onnx: a label, and a list of a dictionary for each sample."""
    text = "classlabels_strings" in labels
    kind = TensorProto.STRING if text else TensorProto.INT64
    key = helper.make_map_type_proto(kind, helper.make_tensor_type_proto(TensorProto.FLOAT, []))
    scores = helper.make_value_info("scores", helper.make_sequence_type_proto(key))
    nodes = [
        ml("TreeEnsembleClassifier", outputs="label p", **trees("class", **labels)),
        ml("ZipMap", "p", "scores", **labels),
    ]
    data = model(nodes, [value("label", kind, ("N",)), scores], batch="N")
    found = inspect(data, "m.onnx")
    assert [spec.name for spec in found.summary.outputs] == ["label"] * (not text) + ["scores"]
    notes = " ".join(found.notes)
    assert f"'scores' is a row of scores, in the order {order}" in notes
    assert ("'label' is text" in notes) is text
    for x in RNG.normal(size=(20, 1, FEATURES)).astype("f4"):
        (wanted,) = run(data, x)[-1]
        keys = labels.get("classlabels_strings") or labels["classlabels_int64s"]
        scores = run(found.model, x)[-1][0]
        np.testing.assert_allclose(scores, [wanted[key] for key in keys], rtol=1e-5)


LINEAR = {
    "coefficients": [0.1] * 12,
    "intercepts": [0.1, 0.2, 0.3],
    "classlabels_ints": [0, 1, 2],
}


@pytest.mark.parametrize("transform", ["SOFTMAX", "SOFTMAX_ZERO"])
def test_linear_classifier_post_transforms_keep_their_results(transform) -> None:
    linear = ml("LinearClassifier", "x", "l p", post_transform=transform, **LINEAR)
    check(model([linear], [value("p"), value("l", TensorProto.INT64)]))


def test_unsupported_ml_operator_stays_while_others_are_rewritten() -> None:
    scaler = ml("Scaler", outputs="s", offset=[1.0], scale=[2.0])
    linear = ml("LinearRegressor", "s", post_transform="PROBIT", coefficients=[0.1] * FEATURES)
    summary = inspect(model([scaler, linear], [value("y", shape=(1, 1))]), "m", {}).summary
    names = {use.name for use in summary.operators}
    assert names == {"Cast", "Constant", "Sub", "Mul", "ai.onnx.ml.LinearRegressor"}


@pytest.mark.parametrize(
    ("name", "change"),
    [("nodes_truenodeids", 99), ("nodes_values", None), ("target_ids", 7)],
)
def test_inconsistent_tree_is_refused(name: str, change: int | None) -> None:
    attributes = trees("target", columns=1)
    if change is None:
        del attributes[name]
    else:
        attributes[name][0] = change
    data = model([ml("TreeEnsembleRegressor", n_targets=1, **attributes)], [value("y")])
    with pytest.raises(InvalidModel, match="TreeEnsembleRegressor '' contradicts itself"):
        inspect(data, "m.onnx", {})


@pytest.mark.parametrize(
    ("name", "at", "change", "message"),
    [
        ("nodes_truenodeids", 0, 99, "a tree refers to a node that does not exist"),
        ("nodes_truenodeids", 1, 1, "a branch leads back to itself"),
        ("target_nodeids", 0, 99, "a weight for node 99 of tree 0, which does not exist"),
    ],
)
def test_a_broken_link_in_a_tree_is_explained(name, at, change, message) -> None:
    attributes = trees("target", columns=1)
    attributes[name][at] = change
    data = model([ml("TreeEnsembleRegressor", n_targets=1, **attributes)], [value("y")])
    with pytest.raises(InvalidModel, match=message):
        inspect(data, "m.onnx", {})


def test_a_tree_without_a_root_is_explained() -> None:
    attributes = trees("target", depths=(1,), columns=1)
    attributes["nodes_modes"][1], attributes["nodes_falsenodeids"][1] = "BRANCH_LEQ", 2
    data = model([ml("TreeEnsembleRegressor", n_targets=1, **attributes)], [value("y")])
    with pytest.raises(InvalidModel, match="a branch leads back to the root"):
        inspect(data, "m.onnx", {})


def test_shared_category_set_counts_towards_the_limit_in_each_tree() -> None:
    def tensor(values, dtype=np.float32):
        return onnx.numpy_helper.from_array(np.array(values, dtype))

    sides = {"trueleafs": [1], "truenodeids": [0], "falseleafs": [1], "falsenodeids": [1]}
    node = ml(
        "TreeEnsemble",
        tree_roots=[0] * 1000,
        nodes_modes=tensor([6], np.uint8),  # BRANCH_MEMBER
        nodes_featureids=[0],
        nodes_splits=tensor([0]),
        membership_values=tensor([*range(3000), np.nan]),
        leaf_targetids=[0, 0],
        leaf_weights=tensor([1, 2]),
        **{f"nodes_{name}": each for name, each in sides.items()},
    )
    with pytest.raises(UnsupportedModel, match="3,000,000 members, and the limit is 2,000,000"):
        read_ensemble(node)
