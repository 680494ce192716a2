"""Reads CatBoost's models from their JSON, which its "Tutorial: model export as JSON" describes."""

from __future__ import annotations

import json
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.prepare.frameworks.classical.tree_model import Leaf, Link, TreeModel, TreeSplit


def read_trees(model: Any) -> TreeModel:
    """Return the trees of a CatBoost model.

    Raises:
        UnsupportedModel: it has features that are not numbers, or predicts its own uncertainty.
    """
    if any(
        getattr(model, f"get_{kind}_feature_indices")() for kind in ("cat", "text", "embedding")
    ):
        raise UnsupportedModel(
            "CatBoost hashes categorical and text features, which a module does not: train "
            "without cat_features, on integer codes or one-hot columns"
        )
    with tempfile.TemporaryDirectory() as folder:
        model.save_model(path := f"{folder}/model.json", format="json")
        dump = json.loads(Path(path).read_text(encoding="utf-8"))
    features = dump["features_info"]["float_features"]
    (scale, base) = dump["scale_and_bias"]
    # `base` has the bias of each output, so its length is the number of values in a leaf.
    tree_model = TreeModel(len(features), len(base), _choose_link(model), scale, base)
    tree_model.threshold = float(
        dict(model.get_metadata()).get("binclass_probability_threshold", 0.5)
    )
    for tree in dump.get("oblivious_trees", ()):
        # A node is (the levels below it, the bits of the leaf's index that are decided so far).
        root = (len(tree["splits"] or ()), 0)
        tree_model.add_tree(root, partial(_read_oblivious_node, features, tree, tree_model.width))
    for tree in dump.get("trees", ()):
        tree_model.add_tree(tree, partial(_read_node, features))
    return tree_model


def _choose_link(model: Any) -> Link:
    """Return the function that turns the sums of the leaves into the model's predictions."""
    loss = model.get_all_params().get("loss_function", "").partition(":")[0]
    if loss == "RMSEWithUncertainty":
        raise UnsupportedModel(
            f"the loss {loss} is not converted: train with RMSE or MultiQuantile"
        )
    if hasattr(model, "predict_proba"):
        return Link.SOFTMAX if loss == "MultiClass" else Link.SIGMOID
    regressor = any(base.__name__ == "CatBoostRegressor" for base in type(model).__mro__)
    return Link.EXP if regressor and loss in ("Poisson", "Tweedie") else Link.IDENTITY


def _read_split(features: Any, split: Any, left: Any, right: Any) -> TreeSplit:
    feature = features[split["float_feature_index"]]
    missing_left = feature["nan_value_treatment"] != "AsTrue"
    return TreeSplit(feature["flat_feature_index"], missing_left, left, right, split["border"])


def _read_oblivious_node(features: Any, tree: Any, width: int, node: Any) -> TreeSplit | Leaf:
    """Read a node of a tree with one split for each level; split n gives bit n of the leaf."""
    levels, leaf = node
    # A leaf adds its `width` values to the outputs, starting at output 0.
    if not levels:
        return Leaf(0, tree["leaf_values"][leaf * width : (leaf + 1) * width])
    bit = levels - 1
    return _read_split(features, tree["splits"][bit], (bit, leaf), (bit, leaf | 1 << bit))


def _read_node(features: Any, node: Any) -> TreeSplit | Leaf:
    if "split" in node:
        return _read_split(features, node["split"], node["left"], node["right"])
    return Leaf(0, node["value"] if isinstance(node["value"], list) else [node["value"]])
