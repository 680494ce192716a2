"""Writes a model that is made of trees, as ONNX nodes.

It may be of XGBoost, LightGBM, CatBoost or scikit-learn. A `TreeModel`'s `width` is the number of
its predictions, which is 1 for two classes.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.models.classical_libraries import (
    CATBOOST,
    LIGHTGBM,
    SKLEARN,
    XGBOOST,
    library_of,
)
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical import (
    from_catboost,
    from_lightgbm,
    from_sklearn,
    from_xgboost,
)
from tinymlaas.prepare.frameworks.classical.tree_model import Link, TreeModel, add_classes

_READERS = {
    XGBOOST: from_xgboost.read_trees,
    LIGHTGBM: from_lightgbm.read_trees,
    CATBOOST: from_catboost.read_trees,
    SKLEARN: from_sklearn.read_trees,
}


def is_tree_estimator(model: Any) -> bool:
    """Return whether `model` is one that `read_trees` takes."""
    if library_of(model) != SKLEARN:
        return library_of(model) is not None
    return any(base.__name__ in from_sklearn.TREE_CLASSES for base in type(model).__mro__)


def read_trees(model: Any) -> TreeModel:
    """Return the trees of `model`.

    Raises:
        UnsupportedModel: it uses something that a module cannot compute.
    """
    return _READERS[library_of(model) or SKLEARN](model)


def count_features(step: Any) -> int:
    """Return how many columns a fitted `step` takes; 0 if it does not say."""
    if library_of(step) == CATBOOST:  # a copy or a pickle has lost the usual attribute
        return len(step.feature_names_)
    return int(getattr(step, "n_features_in_", 0))


def add_outputs(nodes: Builder, model: Any, trees: TreeModel, predictions: str) -> tuple[str, ...]:
    """Return a classifier's label and probabilities, or else the `predictions` of its `trees`."""
    if not hasattr(model, "predict_proba"):
        return (predictions,)
    classes = find_classes(model, trees)
    label, probabilities = add_classes(nodes, predictions, trees.width, classes)
    if trees.threshold != 0.5 and trees.width == 1:
        # Shift the probability, so that the model's own decision threshold lies at 0.5.
        moved = nodes.add("Add", predictions, nodes.constant(0.5 - trees.threshold))
        label = add_classes(nodes, moved, 1, classes)[0]
    return label, probabilities


def find_classes(model: Any, trees: TreeModel) -> Any:
    """Return the classes of a classifier; None if it gives several labels, each 0 or 1."""
    # Several sigmoids are independent labels, except in LightGBM's and CatBoost's one-vs-all.
    if trees.width > 1 and trees.link is Link.SIGMOID and library_of(model) != LIGHTGBM:
        loss = model.get_all_params()["loss_function"] if library_of(model) == CATBOOST else ""
        if not loss.startswith("MultiClassOneVsAll"):
            return None
    return model.classes_ if len(model.classes_) else [0, 1]  # as with CatBoost's CrossEntropy
