"""Reads scikit-learn's trees, forests and histogram boosting.

skl2onnx 1.20 loses the side that a missing value takes, a boosted model's categories and link
function, and, by dividing each leaf by the number of trees, the ties between a forest's classes.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.prepare.frameworks.classical.tree_model import (
    Leaf,
    Link,
    TreeModel,
    TreeSplit,
)

_KINDS = ("DecisionTree", "ExtraTree", "RandomForest", "ExtraTrees", "HistGradientBoosting")
TREE_CLASSES = tuple(kind + task for kind in _KINDS for task in ("Classifier", "Regressor"))
# By scikit-learn's class: the function that turns the sums of the leaves into predictions.
_LINKS = {
    "LogLink": Link.EXP,
    "LogitLink": Link.SIGMOID,
    "MultinomialLogit": Link.SOFTMAX,
}


def read_trees(model: Any) -> TreeModel:
    """Return the trees of an estimator of one of the `TREE_CLASSES`.

    Raises:
        UnsupportedModel: it classifies several outputs.
    """
    if hasattr(model, "_predictors"):
        return _read_histogram_boosting(model)
    width = model.n_outputs_
    first_stored_class = 0
    if hasattr(model, "classes_"):
        if width > 1:
            raise UnsupportedModel(
                "trees that classify several outputs are not converted: fit a "
                "MultiOutputClassifier of them, or one model for each output"
            )
        # Of two classes only the second is stored, since the probabilities add up to 1.
        first_stored_class = int(len(model.classes_) == 2)
        width = len(model.classes_) - first_stored_class
    trees = [estimator.tree_ for estimator in getattr(model, "estimators_", [model])]
    tree_model = TreeModel(model.n_features_in_, width, average=len(trees) > 1)
    for tree in trees:
        # These are in the order of the fields of `TreeSplit`. Node 0 is the root.
        names = ("feature", "missing_go_to_left", "children_left", "children_right", "threshold")
        splits = list(zip(*(getattr(tree, name).tolist() for name in names), strict=True))
        values = tree.value.reshape(tree.node_count, -1)[:, first_stored_class:]
        tree_model.add_tree(0, partial(_read_node, splits, values))
    return tree_model


def _read_node(splits: list[Any], values: Any, node: int) -> TreeSplit | Leaf:
    # A leaf has the child -1. It adds its values to the outputs, starting at output 0.
    split = TreeSplit(*splits[node])
    return Leaf(0, values[node].tolist()) if split.left < 0 else split


def _read_histogram_boosting(model: Any) -> TreeModel:
    tree_model = TreeModel(
        features=model.n_features_in_,
        width=model.n_trees_per_iteration_,
        link=_LINKS.get(type(model._loss.link).__name__, Link.IDENTITY),
        base=model._baseline_prediction.ravel().tolist(),
        data_side=-1,
        double=True,
    )
    order = list(range(tree_model.features))
    if model.is_categorical_ is not None:  # the model puts these columns first, and numbers them
        order.sort(key=lambda feature: not model.is_categorical_[feature])
        lists = model._preprocessor.named_transformers_["encoder"].categories_
        for feature, values in zip(order, lists, strict=False):
            tree_model.set_categories(feature, values)
    for predictors in model._predictors:
        for column, tree in enumerate(predictors):
            tree_model.add_tree(0, partial(_read_histogram_node, tree_model, order, tree, column))
    return tree_model


def _read_histogram_node(
    model: TreeModel, order: list[int], tree: Any, column: int, number: int
) -> TreeSplit | Leaf:
    """Convert the node `number` of a tree that adds to the output `column`.

    `order` maps the model's internal feature numbers to the user's columns.
    """
    node = tree.nodes[number]
    if node["is_leaf"]:
        return Leaf(column, [node["value"]])
    feature = order[node["feature_idx"]]
    missing_left = bool(node["missing_go_to_left"])
    left, right = int(node["left"]), int(node["right"])
    if not node["is_categorical"]:
        return TreeSplit(feature, missing_left, left, right, node["num_threshold"])
    # An unknown category counts as missing, so the set has those that go the other way.
    bits = tree.raw_left_cat_bitsets[node["bitset_idx"]].tolist()
    members = [
        value
        for code, value in enumerate(model.categories[feature])
        # The bit of a category is set if it goes left.
        if bits[code // 32] >> code % 32 & 1 != missing_left
    ]
    children = (right, left) if missing_left else (left, right)
    return TreeSplit(feature, False, *children, members=members)
