"""Checks tree ensembles, and moves their post transform into ONNX's own operators.

The trees themselves stay operators of ``ai.onnx.ml``, so that a compiler can take them whole.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import TreeSummary
from tinymlaas.models.onnx.ml_operators import add_post_transform
from tinymlaas.models.onnx.node_fields import Node
from tinymlaas.models.onnx.nodes import Builder, Writer
from tinymlaas.models.onnx.tree_reading import find_out_of_range_sets, post_transform, read_ensemble
from tinymlaas.models.trees import Ensemble

_ML = "ai.onnx.ml"
# The codes of these types in onnx.TensorProto.
_FLOAT = 1
_INT32 = 6
_CLASSIFIER, _REGRESSOR, _OF_OPSET_5 = OPERATORS = (
    "TreeEnsembleClassifier",
    "TreeEnsembleRegressor",
    "TreeEnsemble",
)


def _add_tree_node(node: Node, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Add the tree node, with its post transform as separate operators after it.

    Class labels that are strings are replaced by their indices.
    """
    from onnx import helper

    ensemble = read_ensemble(node)
    trees = type(node)()
    trees.CopyFrom(node)
    for index in reversed(range(len(trees.attribute))):
        if trees.attribute[index].name in ("post_transform", "classlabels_strings"):
            del trees.attribute[index]
    if node.op_type == _OF_OPSET_5 and (branches := find_out_of_range_sets(node)):
        _truncate_features(trees, nodes, branches)
    if node.op_type == _CLASSIFIER:
        label, result = (*node.output, "", "")[:2]
        if texts := attributes.get("classlabels_strings"):  # its output of text is already removed
            label = ""
            trees.attribute.append(helper.make_attribute("classlabels_int64s", range(len(texts))))
        labels = [label or nodes.fresh_name()]
    else:
        labels = []
        result = node.output[0]
    transform = _effective_transform(post_transform(node), ensemble, attributes)
    scores = result if result and transform == "NONE" else nodes.fresh_name()
    trees.output[:] = [*labels, scores]
    nodes.append(trees)
    if result and transform != "NONE":
        if ensemble.complement:  # the logistic function is of the score and of its negative
            second = nodes.add("Gather", scores, nodes.constant([1], np.int64), axis=1)
            scores = nodes.add("Mul", second, nodes.constant([-1.0, 1.0]))
        nodes.add("Identity", add_post_transform(nodes, scores, transform), output=result)
    return True


def _truncate_features(trees: Node, nodes: Builder, branches: list[int]) -> None:
    """Make the given `branches` test their features truncated to integers, as onnxruntime does.

    The truncated copies are prepended to the input's columns, and all feature IDs are adjusted.
    """
    features = next(
        attribute.ints for attribute in trees.attribute if attribute.name == "nodes_featureids"
    )
    copied = sorted({features[branch] for branch in branches})
    x = nodes.add("Gather", trees.input[0], nodes.constant(copied, np.int64), axis=1)
    truncated_features = nodes.add("Cast", nodes.add("Cast", x, to=_INT32), to=_FLOAT)
    truncated_features = nodes.add("Where", nodes.add("IsNaN", x), x, truncated_features)
    trees.input[0] = nodes.add("Concat", truncated_features, trees.input[0], axis=1)
    copy_columns = {feature: column for column, feature in enumerate(copied)}
    moved = {branch: copy_columns[features[branch]] for branch in branches}
    features[:] = [
        moved.get(branch, len(copied) + feature) for branch, feature in enumerate(features)
    ]


def _effective_transform(transform: str, ensemble: Ensemble, attributes: dict[str, Any]) -> str:
    """Return the post transform that onnxruntime applies: it skips most for a single score."""
    tensor = attributes.get("base_values_as_tensor")
    bases = len(attributes.get("base_values", ())) if tensor is None else sum(tensor.dims)
    if ensemble.columns > 1 or bases > 1:
        return transform
    if transform == "PROBIT" and ensemble.labels:
        raise UnsupportedModel(
            "PROBIT is not defined for trees with one score for two classes: export them without it"
        )
    return transform if transform == ("LOGISTIC" if ensemble.labels else "PROBIT") else "NONE"


def shape_inference_stand_in(node: Node) -> Node:
    """Return a substitute for a tree ensemble node, with output shapes that onnx can infer."""
    from onnx import helper

    if node.op_type == _OF_OPSET_5:
        return node
    # The number of scores is the integer n_targets, or else the length of a list of labels.
    sizes = (
        attribute.i + len(attribute.ints) + len(attribute.strings)
        for attribute in node.attribute
        if attribute.name.startswith(("n_targets", "classlabels"))
    )
    columns = max(sizes, default=1)
    return helper.make_node(
        "LinearClassifier",
        node.input,
        # LinearClassifier has a class output first, which a regressor lacks.
        [f"{node.output[0]} class", *node.output][-2:],
        node.name,
        domain=_ML,
        classlabels_ints=range(columns),
        intercepts=[0.0] * columns,
        coefficients=[0.0],
    )


def summarise_trees(graph_nodes: Iterable[Node]) -> tuple[TreeSummary | None, int]:
    """Return a summary of the tree ensembles in `graph_nodes`, and their number of parameters.

    The parameters are the distinct thresholds and weights, since duplicates need not be stored. The
    summary is None if there are no trees.
    """
    tree_nodes = [node for node in graph_nodes if node.op_type in OPERATORS and node.domain == _ML]
    if not tree_nodes:
        return None, 0
    ensembles = list(map(read_ensemble, tree_nodes))
    trees = [tree for ensemble in ensembles for tree in ensemble.trees]
    numbers = {branch.threshold for ensemble in ensembles for branch in ensemble.branches}
    numbers |= {
        weight for ensemble in ensembles for leaf in ensemble.leaves for _, weight in leaf.votes
    }
    attributes = [attribute for node in tree_nodes for attribute in node.attribute]
    facts = TreeSummary(
        count=len(trees),
        nodes=sum(2 * tree.size + 1 for tree in trees),
        depth=max(tree.depth for tree in trees),
        missing_values=any(
            any(attribute.ints)
            for attribute in attributes
            if attribute.name == "nodes_missing_value_tracks_true"
        ),
    )
    return facts, len(numbers)


WRITERS: dict[str, Writer] = dict.fromkeys(OPERATORS, _add_tree_node)
