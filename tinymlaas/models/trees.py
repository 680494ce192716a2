"""Ensembles of decision trees, in one form that does not depend on a file format."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, Literal

import numpy as np

Aggregate = Literal["sum", "average", "min", "max"]


@dataclass(frozen=True, slots=True)
class VotingLeaf:
    """A leaf of a tree. Its `votes` are pairs of a score's column and the weight it gets."""

    votes: tuple[tuple[int, float], ...]

    size: ClassVar[int] = 0
    depth: ClassVar[int] = 0


@dataclass(frozen=True, slots=True, eq=False)
class Branch:
    """An inner node of a decision tree, which tests one feature. Subtrees may be shared.

    Attributes:
        feature: The column of the input that is tested.
        threshold: A value goes left if it is at most this. It is never NaN.
        members: If not None, a value goes left if it is one of these, and `threshold` is unused.
        missing_left: Whether NaN goes left.
        left: The subtree for the values that pass the test.
        right: The subtree for all other values.
        size: The number of branches in this subtree. A shared one counts at each use.
        depth: The number of branches on the longest path to a leaf.
    """

    feature: int
    threshold: float
    members: tuple[float, ...] | None
    missing_left: bool
    left: Tree
    right: Tree
    size: int
    depth: int


Tree = VotingLeaf | Branch


@dataclass(frozen=True)
class BinaryDecision:
    """How a classifier with two classes decides.

    The second class wins if the score in `column` is above `threshold`. With a `complement` the
    trees compute a single score s, and the two scores are ``complement - s`` and s.
    """

    column: int
    threshold: float
    complement: float | None = None


@dataclass(frozen=True, eq=False)
class Ensemble:
    """Trees whose votes are combined into scores, in float32 and in the order of the trees.

    Attributes:
        trees: The root of each tree.
        base: For each column, what is added to the combined votes at the end.
        aggregate: How the votes for a column are combined.
        counts_absence: Whether a missing vote is treated differently from a vote of 0. If so, a
            column without votes has the score 0, without its base, and its class cannot win. If
            not, votes of 0 are left out of the leaves.
        labels: The classes of a classifier. The first one with the highest score wins.
        decision: Replaces that rule if there are two classes.
    """

    trees: tuple[Tree, ...]
    base: tuple[float, ...]
    aggregate: Aggregate = "sum"
    counts_absence: bool = False
    labels: tuple[int, ...] = ()
    decision: BinaryDecision | None = None

    @property
    def columns(self) -> int:
        """The number of scores that the trees vote for."""
        return len(self.base)

    @property
    def complement(self) -> float | None:
        """For a binary classifier with one score s, the c of its scores (c - s, s); else None."""
        return self.decision.complement if self.decision else None

    @property
    def size(self) -> int:
        """The number of branches in all trees."""
        return sum(tree.size for tree in self.trees)

    @cached_property
    def branches(self) -> list[Branch]:
        """The inner nodes of all decision trees. A shared node is listed at each use."""
        return [node for tree in self.trees for node in nodes(tree) if isinstance(node, Branch)]

    @cached_property
    def leaves(self) -> list[VotingLeaf]:
        """The leaves of all decision trees. A shared leaf is listed at each use."""
        return [leaf for tree in self.trees for leaf in leaves(tree)]

    @cached_property
    def tree_columns(self) -> list[int] | None:
        """The one score that each tree adds to, as in boosting; None if a tree adds to several."""
        voted = [{column for leaf in leaves(t) for column, _ in leaf.votes} for t in self.trees]
        if any(len(columns) > 1 for columns in voted):
            return None
        return [min(columns, default=0) for columns in voted]

    @property
    def never_negative(self) -> bool:
        """Whether all weights and base values are at least 0, as a random forest's are."""
        weights = (weight for leaf in set(self.leaves) for _, weight in leaf.votes)
        return all(score >= 0 for score in (*self.base, *weights))

    def leaf_votes(self, leaf: VotingLeaf) -> tuple[tuple[int, float], ...]:
        """Return a tree leaf's (score column, weight) pairs, or a placeholder if it has none.

        The placeholder's weight is 0, or NaN if `counts_absence` is set.
        """
        return leaf.votes or ((0, np.nan if self.counts_absence else 0.0),)


def nodes(tree: Tree) -> Iterator[Tree]:
    """Yield the nodes of `tree` in preorder."""
    pending = [tree]
    while pending:
        yield (node := pending.pop())
        if isinstance(node, Branch):
            pending += (node.right, node.left)


def leaves(tree: Tree) -> Iterator[VotingLeaf]:
    """Yield the leaves of `tree` from left to right."""
    return (node for node in nodes(tree) if isinstance(node, VotingLeaf))
