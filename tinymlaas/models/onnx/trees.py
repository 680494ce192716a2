"""Rewrites ensembles of decision trees in ONNX's operators.

All trees are walked together, one level at a time. Each tree has a current node; looking up its
feature and threshold gives the next. A leaf leads to itself. So a node takes sixteen bytes, and
each level a handful of operators, however many trees there are.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.ml_operators import classify
from tinymlaas.models.onnx.nodes import Nodes, Writer

_COMPARISONS = {
    b"BRANCH_LEQ": "LessOrEqual",
    b"BRANCH_LT": "Less",
    b"BRANCH_GTE": "GreaterOrEqual",
    b"BRANCH_GT": "Greater",
    b"BRANCH_EQ": "Equal",
}
_DEEPEST = 64


class _Forest(NamedTuple):
    """The nodes of all trees, leaves first, and the index of each tree's root; `missing` marks
    nodes where NaN follows the true branch. Where nodes compare in different ways, as for
    LightGBM's categories, each has the interval from `least` to its threshold.
    """

    roots: NDArray[np.int32]
    features: NDArray[np.int32]
    thresholds: NDArray[np.float32]
    true: NDArray[np.int32]
    false: NDArray[np.int32]
    missing: NDArray[np.bool_]
    votes: NDArray[np.float32]
    depth: int
    comparison: str
    least: NDArray[np.float32] | None


def _forest(attributes: dict[str, Any], kind: str, columns: int) -> _Forest | None:
    """Return the trees that `attributes` describe; None if they are not supported."""
    if any(name.endswith("_as_tensor") for name in attributes):
        return None  # in double precision
    modes = list(attributes["nodes_modes"])
    comparisons = {mode for mode in modes if mode != b"LEAF"}
    if not comparisons <= _COMPARISONS.keys():
        return None
    keys = list(zip(attributes["nodes_treeids"], attributes["nodes_nodeids"], strict=True))
    order = sorted(range(len(keys)), key=lambda index: modes[index] != b"LEAF")
    places = {keys[index]: place for place, index in enumerate(order)}
    trees = [keys[index][0] for index in order]
    leaf = np.array([modes[index] == b"LEAF" for index in order])

    def follow(name: str) -> NDArray[np.int32]:
        ends = [attributes[name][index] for index in order]
        found = [
            place if leaf[place] else places[tree, end]
            for place, (tree, end) in enumerate(zip(trees, ends, strict=True))
        ]
        return np.array(found, np.int32)

    true, false = follow("nodes_truenodeids"), follow("nodes_falsenodeids")
    missing = attributes.get("nodes_missing_value_tracks_true") or [0] * len(keys)
    votes = np.zeros((int(leaf.sum()), columns), np.float32)
    voters = zip(attributes[f"{kind}_treeids"], attributes[f"{kind}_nodeids"], strict=True)
    for key, column, weight in zip(
        voters, attributes[f"{kind}_ids"], attributes[f"{kind}_weights"], strict=True
    ):
        votes[places[key], column] += weight
    children = {*true[~leaf].tolist(), *false[~leaf].tolist()}
    firsts: dict[int, int] = {}
    for tree, place in sorted((tree, places[tree, node]) for tree, node in keys):
        if place not in children:
            firsts.setdefault(tree, place)
    roots = np.array(list(firsts.values()), np.int32)
    depth = _depth(roots, true, false, leaf)
    if depth is None:
        return None
    thresholds = np.array([attributes["nodes_values"][index] for index in order], np.float32)
    least = None
    if len(comparisons) > 1:
        least, thresholds = _intervals(np.array([modes[index] for index in order]), thresholds)
    return _Forest(
        roots,
        np.array([attributes["nodes_featureids"][index] for index in order], np.int32),
        thresholds,
        true,
        false,
        np.array([bool(missing[index]) for index in order]),
        votes,
        depth,
        _COMPARISONS[comparisons.pop()] if len(comparisons) == 1 else "LessOrEqual",
        least,
    )


def _intervals(modes: Array, values: Array) -> tuple[Array, Array]:
    """Return the least and the largest number for which each comparison holds."""
    end = np.float32(np.inf)
    least = np.where(modes == b"BRANCH_GT", np.nextafter(values, end), values)
    most = np.where(modes == b"BRANCH_LT", np.nextafter(values, -end), values)
    least[np.isin(modes, (b"BRANCH_LEQ", b"BRANCH_LT"))] = -end
    most[np.isin(modes, (b"BRANCH_GTE", b"BRANCH_GT"))] = end
    return least, most


def _depth(
    roots: NDArray[np.int32],
    true: NDArray[np.int32],
    false: NDArray[np.int32],
    leaf: NDArray[np.bool_],
) -> int | None:
    """Return the largest number of steps to a leaf; None if it is too large."""
    level = np.unique(roots)
    for depth in range(_DEEPEST):
        level = level[~leaf[level]]
        if not level.size:
            return depth
        level = np.unique(np.concatenate([true[level], false[level]]))
    return None


def _walk(node: Any, nodes: Nodes, forest: _Forest) -> str:
    """Return the sum of the votes of the reached leaves, for each row and column."""
    x = nodes.add("Cast", node.input[0], to=1)
    features = nodes.constant(forest.features, np.int32)
    thresholds = nodes.constant(forest.thresholds)
    true, false = (nodes.constant(side, np.int32) for side in (forest.true, forest.false))
    missing = nodes.constant(forest.missing, np.bool_) if forest.missing.any() else ""
    least = "" if forest.least is None else nodes.constant(forest.least)
    rows = nodes.add("Gather", nodes.add("Shape", x), nodes.constant([0], np.int64))
    shape = nodes.add("Concat", rows, nodes.constant([1], np.int64), axis=0)
    at = nodes.add("Expand", nodes.constant(forest.roots[None], np.int32), shape)
    for _ in range(forest.depth):
        value = nodes.add("GatherElements", x, nodes.add("Gather", features, at), axis=1)
        holds = nodes.add(forest.comparison, value, nodes.add("Gather", thresholds, at))
        if least:
            above = nodes.add("GreaterOrEqual", value, nodes.add("Gather", least, at))
            holds = nodes.add("And", holds, above)
        if missing:
            lost = nodes.add("And", nodes.add("IsNaN", value), nodes.add("Gather", missing, at))
            holds = nodes.add("Or", holds, lost)
        then, otherwise = (nodes.add("Gather", side, at) for side in (true, false))
        at = nodes.add("Where", holds, then, otherwise)
    votes = nodes.add("Gather", nodes.constant(forest.votes), at)
    return nodes.add("ReduceSum", votes, nodes.constant([1], np.int64), keepdims=0)


def _regressor(node: Any, nodes: Nodes, attributes: dict[str, Any]) -> bool:
    """TreeEnsembleRegressor(x): the sum or mean of all trees' targets."""
    targets, how = attributes.get("n_targets", 1), attributes.get("aggregate_function", b"SUM")
    forest = _forest(attributes, "target", targets)
    plain = attributes.get("post_transform", b"NONE") == b"NONE" and how in (b"SUM", b"AVERAGE")
    if forest is None or not plain:
        return False
    total = _walk(node, nodes, forest)
    if how == b"AVERAGE":
        total = nodes.add("Div", total, nodes.constant(float(len(forest.roots))))
    base = nodes.constant(attributes.get("base_values") or [0.0] * targets)
    nodes.add("Add", total, base, output=node.output[0])
    return True


def _classifier(node: Any, nodes: Nodes, attributes: dict[str, Any]) -> bool:
    """TreeEnsembleClassifier(x): the class, and a score for each.

    If all votes are for one of two classes, that class wins with a sum above 0.5, or above 0 if
    votes may be negative. The other class's score follows from it (onnxruntime's ml_common.h).
    """
    labels = attributes.get("classlabels_int64s")
    count = len(labels or attributes.get("classlabels_strings") or [])
    ids, weights = set(attributes["class_ids"]), attributes["class_weights"]
    forest = _forest(attributes, "class", count)
    if forest is None or count < 2:
        return False
    total, base = _walk(node, nodes, forest), attributes.get("base_values") or []
    if count != 2 or len(ids) > 1:
        scores = nodes.add("Add", total, nodes.constant(base)) if base else total
        return classify(node, nodes, attributes, scores, labels)
    one = nodes.add("Gather", total, nodes.constant(list(ids), np.int64), axis=1)
    if base:
        one = nodes.add("Add", one, nodes.constant(base[-1:]))
    all_ = 1.0 if min(weights) >= 0 else 0.0
    scores = ranked = nodes.add("Concat", nodes.add("Sub", nodes.constant(all_), one), one, axis=1)
    if attributes.get("post_transform") == b"LOGISTIC":
        scores = nodes.add("Concat", nodes.add("Neg", one), one, axis=1)
    return classify(node, nodes, attributes, scores, labels, ranked)


WRITERS: dict[str, Writer] = {
    "TreeEnsembleClassifier": _classifier,
    "TreeEnsembleRegressor": _regressor,
}
