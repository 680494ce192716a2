"""Reads XGBoost's models from their JSON, which doc/model.schema in its repository describes."""

from __future__ import annotations

import json
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np

from tinymlaas.prepare.frameworks.classical.sparse_rows import takes_sparse_input
from tinymlaas.prepare.frameworks.classical.tree_model import (
    Leaf,
    Link,
    TreeModel,
    TreeSplit,
)

# For each objective, the function that turns the sums of the leaves into predictions.
_LINKS = {
    **dict.fromkeys(("reg:logistic", "binary:logistic"), Link.SIGMOID),
    **dict.fromkeys(("multi:softprob", "multi:softmax"), Link.SOFTMAX),
    **dict.fromkeys(("count:poisson", "reg:gamma", "reg:tweedie"), Link.EXP),
    **dict.fromkeys(("survival:cox", "survival:aft"), Link.EXP),
    "binary:hinge": Link.STEP,
}


def read_trees(model: Any) -> TreeModel:
    """Return the trees that ``predict`` of a booster or of one of its estimators uses."""
    booster = model.get_booster() if hasattr(model, "get_booster") else model
    learner = json.loads(booster.save_raw("json"))["learner"]
    boosting = learner["gradient_booster"]
    sizes = learner["learner_model_param"]
    forest = boosting.get("gbtree", boosting)["model"]
    link = _LINKS.get(learner["objective"]["name"], Link.IDENTITY)
    tree_model = TreeModel(
        features=int(sizes["num_feature"]),
        width=max(int(sizes["num_class"]), int(sizes.get("num_target", 1))),
        link=link,
        base=_base_margin(sizes["base_score"], link),
        # XGBoost's thresholds may be training values, which go to the right.
        data_side=1,
        zero_is_missing=takes_sparse_input(model),
    )
    _read_categories(learner, forest, tree_model)
    missing = getattr(model, "missing", None)
    if missing is not None and not np.isnan(missing):
        tree_model.missing = [missing] * tree_model.features
    if boosting["name"] == "gblinear":  # one leaf; each feature's weights, and then the biases
        rows = np.roll(np.reshape(forest["weights"], (-1, tree_model.width)), 1, axis=0)
        tree_model.linear = True
        # This booster's predict adds the first base value to all outputs.
        tree_model.base = [tree_model.base[0]] * len(tree_model.base)
        tree_model.add_tree(Leaf(0, rows.T.ravel().tolist()), lambda leaf: leaf)
        return tree_model
    trees = forest["trees"]
    # After early stopping an estimator predicts with its best round, and a booster with all.
    if model is not booster and "best_iteration" in learner["attributes"]:
        trees = trees[
            : forest["iteration_indptr"][int(learner["attributes"]["best_iteration"]) + 1]
        ]
    # Only DART gives its trees weights. `tree_info` has the output that each tree adds to.
    weights = boosting.get("weight_drop") or forest.get("weight_drop") or [1.0] * len(trees)
    for tree, column, weight in zip(trees, forest["tree_info"], weights, strict=False):
        tree_model.add_tree(
            0, partial(_read_node, tree_model, tree, _category_sets(tree), column, weight)
        )
    return tree_model


def _base_margin(text: str, link: Link) -> list[float]:
    """Return what is added to the trees' sums; XGBoost stores it as a prediction."""
    base = np.array(text.strip("[]").split(","), float)
    if link is Link.SIGMOID:
        base = np.log(base / (1 - base))
    return list(np.log(base) if link is Link.EXP else base)


def _read_categories(learner: Any, forest: Any, tree_model: TreeModel) -> None:
    """Fill in the values of each categorical feature; without a DataFrame they are its codes."""
    encodings = forest.get("cats", {}).get("enc", [])
    tree_model.from_pandas = bool(encodings)
    for feature, kind in enumerate(learner.get("feature_types", ())):
        if kind != "c":
            continue
        if encodings:
            tree_model.set_categories(feature, _read_encoding(encodings[feature]))
        else:
            codes = (code for tree in forest.get("trees", ()) for code in tree["categories"])
            tree_model.categories[feature] = range(max(codes, default=0) + 1)


def _read_encoding(encoding: Any) -> list[Any]:
    """Return a feature's categories; texts are stored as signed bytes, which offsets divide."""
    if not encoding.get("offsets"):
        return list(encoding["values"])
    text = bytes(byte % 256 for byte in encoding["values"])
    return [text[a:b].decode(errors="replace") for a, b in pairwise(encoding["offsets"])]


def _category_sets(tree: Any) -> dict[int, list[int]]:
    """Return the category codes that each categorical split tests for, by its node."""
    parts = (tree[f"categories_{name}"] for name in ("nodes", "segments", "sizes"))
    return {
        node: tree["categories"][start : start + size]
        for node, start, size in zip(*parts, strict=True)
    }


def _read_node(
    model: TreeModel, tree: Any, sets: dict[int, list[int]], column: int, weight: float, node: int
) -> TreeSplit | Leaf:
    """Convert a `node` of a tree that adds to the output `column`, times `weight`.

    `sets` has the category codes of the tree's categorical splits.
    """
    left, right = tree["left_children"][node], tree["right_children"][node]
    if left < 0:  # a leaf, which keeps its value in the place of a threshold
        values = [tree["split_conditions"][node]]
        if (size := int(tree["tree_param"]["size_leaf_vector"])) > 1:
            # Since 3.2 such leaves have a list of their own, and `right` is the index in it.
            name, row = (
                ("leaf_weights", right) if "leaf_weights" in tree else ("base_weights", node)
            )
            values = tree[name][row * size : (row + 1) * size]
        return Leaf(column, [weight * score for score in values])
    feature = tree["split_indices"][node]
    missing_left = bool(tree["default_left"][node])
    if node in sets:  # its members go to the right
        members = [model.categories[feature][code] for code in sets[node]]
        return TreeSplit(feature, not missing_left, right, left, members=members)
    # XGBoost tests x < threshold, and a `TreeSplit` tests x <= threshold.
    below = np.nextafter(np.float32(tree["split_conditions"][node]), np.float32(-np.inf))
    return TreeSplit(feature, missing_left, left, right, float(below))
