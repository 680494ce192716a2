"""Reads LightGBM's models from ``dump_model``; its include/LightGBM/tree.h has the decisions."""

from __future__ import annotations

from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.prepare.frameworks.classical.readings import LARGEST
from tinymlaas.prepare.frameworks.classical.tree_model import (
    Leaf,
    Link,
    TreeModel,
    TreeSplit,
)

# For each objective, the function that turns the sums of the leaves into predictions.
_LINKS = {
    **dict.fromkeys(("binary", "multiclassova", "cross_entropy"), Link.SIGMOID),
    **dict.fromkeys(("poisson", "gamma", "tweedie"), Link.EXP),
    "multiclass": Link.SOFTMAX,
    "cross_entropy_lambda": Link.SOFTPLUS,
}
_ZERO = np.float32(1e-35)  # LightGBM reads numbers up to this size as 0


def read_trees(model: Any) -> TreeModel:
    """Return the trees that ``predict`` of a booster or of one of its estimators uses.

    Raises:
        UnsupportedModel: its categories cannot be told from its other columns.
    """
    booster = getattr(model, "booster_", model)
    dump = booster.dump_model()
    objective, *settings = dump.get("objective", "custom").split()
    slopes = (
        float(setting.partition(":")[2]) for setting in settings if setting.startswith("sigmoid:")
    )
    tree_model = TreeModel(
        features=dump["max_feature_idx"] + 1,
        width=dump["num_tree_per_iteration"],
        link=Link.SIGNED_SQUARE if "sqrt" in settings else _LINKS.get(objective, Link.IDENTITY),
        scale=next(slopes, 1.0),
        double=True,
    )
    roots = [tree_info["tree_structure"] for tree_info in dump["tree_info"]]
    # A random forest takes the mean over the trees of each output.
    if dump["average_output"]:
        tree_model.scale *= tree_model.width / len(roots)
    _read_categories(booster, dump, tree_model)
    # Any one leaf of a tree shows whether its leaves are linear models.
    for root in roots:
        while "left_child" in root:
            root = root["left_child"]  # noqa: PLW2901
        tree_model.linear |= "leaf_const" in root
    for number, root in enumerate(roots):
        tree_model.add_tree(root, partial(_read_node, tree_model, number % tree_model.width))
    return tree_model


def _read_categories(booster: Any, dump: Any, tree_model: TreeModel) -> None:
    """Fill in the values of each categorical feature; without a DataFrame they are its codes."""
    names = dump["feature_names"]
    lists = dump.get("pandas_categorical") or []
    for name, info in dump["feature_infos"].items():
        if info["values"]:
            tree_model.categories[names.index(name)] = range(max(info["values"]) + 1)
    if not lists:
        return
    declared_columns = booster.params.get("categorical_column") or booster.params.get(
        "categorical_feature"
    )
    features = sorted(
        {
            *tree_model.categories,
            *(column for column in declared_columns or () if isinstance(column, int)),
        }
    )
    if len(features) != len(lists):
        raise UnsupportedModel(
            "LightGBM does not record which columns had pandas's type 'category' if some of them "
            "are ordered, or others are categorical too. Train on their integer codes"
        )
    tree_model.from_pandas = True
    for feature, values in zip(features, lists, strict=True):
        tree_model.set_categories(feature, values)


def _read_node(model: TreeModel, column: int, node: Any) -> TreeSplit | Leaf:
    """Convert a node of the dump; its tree adds to the output `column`."""
    if "leaf_value" in node:
        return _read_linear_leaf(model, column, node) if model.linear else _read_leaf(column, node)
    feature = node["split_feature"]
    left = node["left_child"]
    right = node["right_child"]
    if node["decision_type"] == "==":
        codes = str(node["threshold"]).split("||")
        return TreeSplit(
            feature, False, left, right, members=[model.categories[feature][int(n)] for n in codes]
        )
    threshold = node["threshold"]
    missing = node["missing_type"]
    # All numbers that count as 0 must go the same way, so the threshold moves to their edge.
    if abs(threshold) <= float(_ZERO):
        threshold = float(_ZERO if threshold >= 0 else np.nextafter(-_ZERO, np.float32(-1)))
    # With ``zero_as_missing``, 0 marks a missing value in all features but the categorical ones.
    if missing == "Zero" and model.missing is None:
        model.missing_margin = float(_ZERO)
        model.missing = [np.nan if n in model.categories else 0.0 for n in range(model.features)]
    missing_left = threshold >= 0 if missing == "None" else node["default_left"]  # NaN counts as 0
    return TreeSplit(feature, missing_left, left, right, threshold)


def _read_leaf(column: int, node: Any) -> Leaf:
    return Leaf(column, [node["leaf_value"]])


def _read_linear_leaf(model: TreeModel, column: int, node: Any) -> TreeSplit | Leaf:
    """Return a leaf with a linear model, which gives a constant if one of its features is NaN."""
    # Each prediction has one sum for the constant, and then one for each feature's coefficient.
    first = column * (1 + model.features)
    weights = [node["leaf_const"]] + [0.0] * model.features
    for feature, coefficient in zip(node["leaf_features"], node["leaf_coeff"], strict=True):
        weights[1 + feature] += coefficient
    subtree: TreeSplit | Leaf = Leaf(first, weights)
    for feature in node["leaf_features"]:
        # Every number goes left at the largest threshold, so only NaN reaches the constant leaf.
        subtree = TreeSplit(feature, False, subtree, _read_leaf(first, node), LARGEST)
    return subtree
