"""Encodes the leaves of a table of trees. A vote is a weight that a leaf adds to a score.

A leaf is one or more entries of an array, in one of three kinds:

* ``weight``: each tree votes for one score, and the entry is the weight.
* ``row``: the entry has a weight for every score.
* ``list``: there is an entry for each vote, with the weight and a link. The link is twice the
  score's column, plus 1 if another vote follows.

A forest's class probabilities may be rounded to 16 bits, and are then added as integers.

A *column* is the index of a score. An ensemble `counts_absence` if it treats a missing vote
differently from a vote of 0. A layer is `labelled` if it is a classifier.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np

from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Ensemble, VotingLeaf

MAX_ROW = 16  # the most scores in a row, since the C keeps each sum in a variable
_VOTE_COST = 4  # adding a vote of a list takes as long as adding this many weights of a row
# The most that rounding may move a score. Forests of thousands of trees exceed it, and stay exact.
_MAX_ERROR = 2.5e-5
# Votes are rounded only if the median leaf's largest and smallest probability differ by this much.
_MIN_SPREAD = 0.15
_SAME_TOTAL = 1e-6  # float32 rounding makes the probabilities of leaves add up to within this
# What a leaf's integer votes may add up to. Halves, thirds, quarters and sixths stay exact.
_TOTALS = np.arange(65_532, 49_152, -12)
# No sum or mean of votes of these magnitudes is subnormal or infinite.
_MIN_VOTE, _MAX_VOTE = 2.0**-80, 2.0**100


@dataclass(frozen=True)
class Rounding:
    """Each leaf's integer votes add up to `total`. A score is their sum × `factor` × 2^-31."""

    total: int
    factor: int


@dataclass(frozen=True)
class LeafCoding:
    """The `entries` of each leaf, whose numbers have the type `dtype`.

    With `rounding`, two weights of a row share a word, and an odd last one follows from the total.
    A score is then off by at most `rounding_error`.
    """

    kind: Literal["weight", "row", "list"]
    entries: Mapping[VotingLeaf, Sequence[Sequence[float]]]
    dtype: str
    rounding: Rounding | None = None
    rounding_error: float = 0.0


def to_bits(values: Iterable[float]) -> Array:
    """Return the float32 bit patterns of `values` as an int32 array."""
    return np.array(list(values), np.float32).view(np.int32)


def has_ordinary_votes(ensemble: Ensemble) -> bool:
    """Return whether ``nn_add_vote`` and ``nn_average_votes`` in nn_trees.h take all votes."""
    weights = (abs(weight) for leaf in ensemble.leaves for _, weight in leaf.votes)
    return all(not weight or _MIN_VOTE <= weight <= _MAX_VOTE for weight in weights)


def choose_leaf_coding(layer: TreesLayer, *, soft_float: bool, rounds: bool) -> LeafCoding:
    """Return the coding of leaves that a core adds up fastest; it may round votes if `rounds`."""
    ensemble = layer.ensemble
    leaves = list(dict.fromkeys(layer.ensemble.leaves))
    # If each tree votes for one column, a leaf has a single vote: a pair of column and weight.
    if ensemble.tree_columns is not None:
        weights = {leaf: [[ensemble.leaf_votes(leaf)[0][1]]] for leaf in leaves}
        return LeafCoding("weight", weights, "f4")
    votes = sum(len(leaf.votes) for leaf in ensemble.leaves)
    # Whether adding a whole row is no slower than adding an average leaf's list of votes.
    dense = ensemble.columns <= min(MAX_ROW, _VOTE_COST * votes / len(ensemble.leaves))
    # With an FPU, leaves of a single class are as small and fast if they stay exact.
    gains = soft_float or votes > len(ensemble.leaves)
    if rounds and gains and layer.labelled and (total := _find_total(ensemble, leaves)):
        rounded = _round_votes(ensemble, leaves, total, dense=dense)
        if rounded.rounding_error < _MAX_ERROR:
            return rounded
    if dense and not (soft_float or ensemble.counts_absence):
        rows = _to_rows(leaves, ensemble.columns).tolist()
        return LeafCoding("row", {a: [b] for a, b in zip(leaves, rows, strict=True)}, "f4")
    return code_as_lists(ensemble)


def code_as_lists(ensemble: Ensemble) -> LeafCoding:
    """Return the coding that is exact for any leaves."""
    lists = {}
    for leaf in dict.fromkeys(ensemble.leaves):
        columns, values = zip(*ensemble.leaf_votes(leaf), strict=True)
        lists[leaf] = list(zip(to_bits(values).tolist(), _to_links(columns), strict=True))
    return LeafCoding("list", lists, "i4")


def _find_total(ensemble: Ensemble, leaves: Sequence[VotingLeaf]) -> float | None:
    """Return what the votes of every leaf add up to, if they are probabilities of classes."""
    plain = not (ensemble.counts_absence or any(ensemble.base)) and ensemble.never_negative
    if not plain:
        return None
    # The error must be small beside the differences between classes.
    rows = (np.array([weight for _, weight in leaf.votes] or [0]) for leaf in leaves)
    spreads = [row.max() - (row.min() if len(row) == ensemble.columns else 0) for row in rows]
    totals = [sum(weight for _, weight in leaf.votes) for leaf in leaves]
    leaf_total = 1.0 if ensemble.aggregate == "average" else 1 / len(ensemble.trees)
    alike = np.allclose(totals, leaf_total, rtol=_SAME_TOTAL, atol=0)
    return leaf_total if alike and np.median(spreads) >= _MIN_SPREAD * leaf_total else None


def _round_votes(
    ensemble: Ensemble, leaves: Sequence[VotingLeaf], leaf_total: float, *, dense: bool
) -> LeafCoding:
    """Round the votes so that those of each leaf have the same sum, of at most 16 bits."""
    trees = len(ensemble.trees)
    # Choose the total whose integer factor brings the sum of all trees' votes closest to 2^31.
    factors = np.floor(2.0**31 / trees / _TOTALS + 0.5)
    best = np.abs(factors * _TOTALS * trees - 2.0**31).argmin()
    rounding = Rounding(int(_TOTALS[best]), int(factors[best]))
    entries: dict[VotingLeaf, Sequence[Sequence[float]]] = {}
    error = 0.0
    for leaf in leaves:
        exact = np.array([weight for _, weight in leaf.votes]) * (rounding.total / leaf_total)
        units = np.floor(exact + 0.5)
        if shortfall := rounding.total - int(units.sum()):  # the largest remainders make up for it
            step = 1 if shortfall > 0 else -1
            # Of equal votes the first must not become the smaller: its class wins the tie.
            order = np.lexsort((step * np.arange(len(units)), step * (units - exact)))
            units[order[: abs(shortfall)]] += step
        error = max(error, np.abs(units - exact).max() / rounding.total)
        columns = [column for column, _ in leaf.votes]
        if dense:
            row = np.bincount(columns, units, ensemble.columns).astype(int).tolist()
            # Two weights share a word. An odd last one is left out, since it follows from the
            # total.
            entries[leaf] = [[a | b << 16 for a, b in zip(row[::2], row[1::2], strict=False)]]
        else:
            pairs = zip(units.tolist(), _to_links(columns), strict=True)
            entries[leaf] = [[int(unit) << 16 | link] for unit, link in pairs]
    kind: Literal["row", "list"] = "row" if dense else "list"
    error += abs(rounding.total * rounding.factor * trees / 2**31 - 1) + _SAME_TOTAL
    return LeafCoding(kind, entries, "u4", rounding, error)


def _to_rows(leaves: Sequence[VotingLeaf], columns: int) -> Array:
    rows = np.zeros((len(leaves), columns), np.float32)
    for row, leaf in enumerate(leaves):
        for column, weight in leaf.votes:
            rows[row, column] = weight
    return rows


def _to_links(columns: Sequence[int]) -> list[int]:
    """Return the link of each vote: twice its column, plus 1 if another vote follows."""
    return [2 * column + (position < len(columns)) for position, column in enumerate(columns, 1)]
