"""Rewrites tree ensembles as Gather and Where, for the compilers that have no kernel for trees.

All trees are walked together, one level at a time. Each tree has a current node, and looking up its
feature and bounds gives the next one. A leaf leads to itself.
"""

from __future__ import annotations

from math import inf, prod
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reduce,
    reshape,
)
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_fields import Node
from tinymlaas.models.onnx.tree_reading import MAX_DEPTH, read_ensemble
from tinymlaas.models.onnx.trees import OPERATORS
from tinymlaas.models.trees import Ensemble, Tree, VotingLeaf


class _NodeRow(NamedTuple):
    """One tree node. `left` and `right` are the indices of its children in the table.

    A sample goes left if ``least <= x[feature] <= most``, or if that is NaN and `missing_left`.
    """

    feature: int
    least: float
    most: float
    missing_left: bool
    left: int
    right: int


class _TreeTable:
    """All trees flattened into one list of `rows`, which begins with the distinct `leaves`."""

    def __init__(self, ensemble: Ensemble) -> None:
        self.leaves = list(dict.fromkeys(ensemble.leaves))
        self.rows = [
            _NodeRow(0, -inf, inf, False, index, index) for index in range(len(self.leaves))
        ]
        # For each row, the largest number of tests from there to a leaf.
        self._depths = [0] * len(self.rows)
        # The row of each subtree that is in the table already.
        self._row_of: dict[Tree, int] = {leaf: index for index, leaf in enumerate(self.leaves)}
        self.roots = [self._row_index(tree) for tree in ensemble.trees]
        self.depth = max(self._depths)

    def _row_index(self, node: Tree) -> int:
        """Return the row at which the subtree `node` begins; add its rows if they are new."""
        if isinstance(node, VotingLeaf) or node in self._row_of:
            return self._row_of[node]
        left, right = self._row_index(node.left), self._row_index(node.right)
        bounds = [(-inf, node.threshold)]
        # A test for membership in a set becomes a series of rows, each of which tests one member.
        # An empty set gets bounds that no value meets.
        if node.members is not None:
            bounds = [(member, member) for member in node.members] or [(inf, -inf)]
        for least, greatest in bounds:
            self.rows.append(
                _NodeRow(node.feature, least, greatest, node.missing_left, left, right)
            )
            self._depths.append(1 + max(self._depths[left], self._depths[right]))
            right = len(self.rows) - 1
        self._row_of[node] = right
        return right


def _reached_leaves(rewriter: Rewriter, x: str, table: _TreeTable) -> str:
    """Return the index of the leaf that each row of `x` reaches in each tree."""
    if table.depth > MAX_DEPTH:
        raise UnsupportedModel(
            "the trees have so many categories that only the compiler 'native' compiles them. "
            "Use --compiler native"
        )
    types = (np.int32, np.float32, np.float32, np.bool_, np.int32, np.int32)
    columns = zip(zip(*table.rows, strict=True), types, strict=True)
    features, least, greatest, missing, left, right = (
        rewriter.const(np.array(*column)) for column in columns
    )
    current_rows = rewriter.const(
        np.tile(np.array(table.roots, np.int32), (rewriter.shape(x)[0], 1))
    )
    has_sets = any(row.least > -inf for row in table.rows)
    has_missing = any(row.missing_left for row in table.rows)
    for _ in range(max(table.depth, 1)):
        value = rewriter.add_op(
            "GatherElements", x, rewriter.add_op("Gather", features, current_rows), axis=1
        )
        passes = rewriter.add_op(
            "LessOrEqual", value, rewriter.add_op("Gather", greatest, current_rows)
        )
        if has_sets:
            above = rewriter.add_op(
                "GreaterOrEqual", value, rewriter.add_op("Gather", least, current_rows)
            )
            passes = rewriter.add_op("And", passes, above)
        if has_missing:
            is_missing = rewriter.add_op(
                "And",
                rewriter.add_op("IsNaN", value),
                rewriter.add_op("Gather", missing, current_rows),
            )
            passes = rewriter.add_op("Or", passes, is_missing)
        current_rows = rewriter.add_op(
            "Where",
            passes,
            rewriter.add_op("Gather", left, current_rows),
            rewriter.add_op("Gather", right, current_rows),
        )
    return current_rows


def _add_scores(rewriter: Rewriter, x: str, ensemble: Ensemble) -> tuple[str, str]:
    """Add the nodes that compute the ensemble's scores for `x`; return the names of two tensors.

    Both have a row for each sample and a column for each class or target. The first holds the
    scores. The second is for choosing the label: a class that must not be chosen has −∞ there.
    """
    table = _TreeTable(ensemble)
    # A leaf that has no vote for a column gets the value that leaves the aggregate unchanged.
    neutral = {"min": inf, "max": -inf}.get(ensemble.aggregate, 0.0)
    weights = np.full((len(table.leaves), ensemble.columns), neutral, np.float32)
    voted = np.zeros_like(weights)
    for leaf_index, leaf in enumerate(table.leaves):
        for column, weight in leaf.votes:
            weights[leaf_index, column] = weight
            voted[leaf_index, column] = 1
    reached = _reached_leaves(rewriter, x, table)

    def summed(values: Array) -> str:
        votes = rewriter.add_op("Gather", rewriter.const(values), reached)
        return rewriter.add_op("ReduceSum", votes, add_ints(rewriter, 1), keepdims=0)

    if neutral:  # the aggregate is a minimum or a maximum
        votes = rewriter.add_op("Gather", rewriter.const(weights), reached)
        total = reduce(rewriter, f"Reduce{ensemble.aggregate.title()}", votes, [1])
        total = reshape(rewriter, total, (rewriter.shape(x)[0], ensemble.columns))
    else:
        total = summed(weights)
    if ensemble.aggregate == "average":
        total = rewriter.add_op("Div", total, add_float(rewriter, len(ensemble.trees)))
    if any(ensemble.base):
        total = rewriter.add_op("Add", total, rewriter.const(np.array(ensemble.base, np.float32)))
    if not ensemble.counts_absence:
        return total, total
    has_votes = rewriter.add_op("Greater", summed(voted), add_float(rewriter, 0))
    scores = rewriter.add_op("Where", has_votes, total, add_float(rewriter, 0))
    return scores, rewriter.add_op("Where", has_votes, total, add_float(rewriter, -inf))


def _rewrite_level_by_level(node: Node, rewriter: Rewriter) -> None:
    """Replace a tree ensemble by nodes that compute its scores and, for a classifier, its label."""
    x = node.input[0]
    shape = rewriter.shape(node.input[0])
    ensemble = read_ensemble(node)
    x = reshape(rewriter, rewriter.cast(x, np.float32), (prod(shape[:-1]), shape[-1]))
    scores, ranked = _add_scores(rewriter, x, ensemble)
    if ensemble.labels:
        if decision := ensemble.decision:
            score = rewriter.add_op(
                "Gather", scores, rewriter.const(np.array(decision.column)), axis=1
            )
            threshold = add_float(rewriter, decision.threshold)
            winner = rewriter.cast(rewriter.add_op("Greater", score, threshold), np.int64)
        else:
            winner = rewriter.add_op("ArgMax", ranked, axis=1, keepdims=0)
        rewriter.add_op(
            "Gather", add_ints(rewriter, *ensemble.labels), winner, outputs=node.output[:1]
        )
    # A binary classifier with the single score s outputs the two scores (complement − s, s).
    if ensemble.complement is not None:
        other = rewriter.add_op("Sub", add_float(rewriter, ensemble.complement), scores)
        scores = rewriter.add_op("Concat", other, scores, axis=1)
    rewriter.add_op("Identity", scores, outputs=node.output[-1:])


REWRITES: dict[str, Rewrite] = {f"ai.onnx.ml.{name}": _rewrite_level_by_level for name in OPERATORS}
