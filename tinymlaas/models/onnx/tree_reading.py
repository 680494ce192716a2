"""Reads ONNX's three tree operators into an `Ensemble`.

The definitions are in onnx's Operators-ml.md. What that leaves open, above all for classifiers with
two classes, is as in onnxruntime's tree_ensemble_aggregator.h, since modules are checked against
onnxruntime. Inconsistent attributes raise ValueError, LookupError or TypeError.

A *column* is one score: of a class, or of a regressor's target. A leaf's *vote* is a weight that it
adds to one column. A *base* value is a column's constant offset.

Where onnxruntime differs from the definitions, or goes beyond them:

- If the leaves vote for both of two classes, as CatBoost's do, the class is 0 or 1, whatever the
  labels are.
- A target that gets no vote is 0, without its base value.
- A regressor with one target ignores every post transform but `PROBIT`.
- In `TreeEnsemble`, the post transform 1 is the logistic function and 2 is softmax, which ONNX has
  the other way round.
- In `TreeEnsemble`, a feature is truncated to an integer if it is tested for a set with a member
  outside 0 to 30.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from math import inf, isnan
from typing import Any, NamedTuple

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.node_fields import Node
from tinymlaas.models.trees import Aggregate, BinaryDecision, Branch, Ensemble, Tree, VotingLeaf

MAX_DEPTH = 256
MAX_BRANCHES = 2_000_000
MAX_MEMBERS = 2_000_000
MAX_COLUMNS = 16_384
_MAX_MERGED_MEMBERS = 1024  # each merge copies the set
# `MODES` and `_AGGREGATES` are indexed by the integer codes of opset 5.
MODES = tuple(f"BRANCH_{test}" for test in ("LEQ", "LT", "GTE", "GT", "EQ", "NEQ", "MEMBER"))
_AGGREGATES: tuple[Aggregate, ...] = ("average", "sum", "min", "max")
# Indexed as onnxruntime 1.31 reads the codes. ONNX itself has 1 for SOFTMAX and 2 for LOGISTIC.
_TRANSFORMS = ("NONE", "LOGISTIC", "SOFTMAX", "SOFTMAX_ZERO", "PROBIT")

_Votes = list[tuple[int, float]]


class _StoredBranch(NamedTuple):
    """A decision tree's branch as ONNX stores it. `true` and `false` are its children's keys."""

    mode: str
    feature: int
    values: Sequence[float]
    missing_is_true: bool
    true: Hashable
    false: Hashable


@dataclass(frozen=True)
class _StoredTrees:
    """The trees as the ONNX node stores them.

    `tests` maps a node's key to a branch, and `votes` maps it to a leaf's (score column, weight)
    pairs. `roots` has the key of each tree's root.
    """

    tests: Mapping[Hashable, _StoredBranch]
    votes: Mapping[Hashable, _Votes]
    roots: Sequence[Hashable]

    def __post_init__(self) -> None:
        children = (key for test in self.tests.values() for key in (test.true, test.false))
        if any(key not in self.tests and key not in self.votes for key in (*self.roots, *children)):
            raise ValueError("a tree refers to a node that does not exist")

    def leaves(self) -> Iterator[list[_Votes]]:
        """Yield, for each decision tree, the (score column, weight) pairs of all its leaves."""
        for root in self.roots:
            reached_keys = {root}
            pending = [root]
            while pending:
                if test := self.tests.get(pending.pop()):
                    pending += {test.true, test.false} - reached_keys
                    reached_keys |= {test.true, test.false}
            yield [self.votes[key] for key in reached_keys if key not in self.tests]

    def always_scored_columns(self) -> set[int]:
        """Return the score columns that the tree ensemble contributes to for every input."""
        columns = ([{column for column, _ in votes} for votes in tree] for tree in self.leaves())
        return {column for tree in columns for column in set.intersection(*tree)}


def read_ensemble(node: Node) -> Ensemble:
    """Return the trees of `node` without its post transform.

    Raises:
        UnsupportedModel: the trees exceed a limit, or onnxruntime's results are not defined.
    """
    attributes = _read_attributes(node)
    if node.op_type == "TreeEnsembleClassifier":
        return _build_classifier(_read_trees_by_ids(attributes, "class"), attributes)
    if node.op_type == "TreeEnsemble":
        stored = _read_opset5(attributes)
        aggregate = _AGGREGATES[attributes.get("aggregate_function", 1)]
    else:
        stored = _read_trees_by_ids(attributes, "target")
        aggregate = attributes.get("aggregate_function", b"SUM").decode().lower()
    if aggregate not in _AGGREGATES:
        raise ValueError(f"there is no aggregate function {aggregate!r} for tree ensembles")
    base = _base_scores(attributes.get("base_values"), attributes.get("n_targets", 1))
    # A column without votes does not get its base value, unless it is the only column.
    loses_base = len(base) > 1 and any(base) and len(stored.always_scored_columns()) < len(base)
    return _build(stored, Ensemble((), base, aggregate, loses_base or aggregate in ("min", "max")))


def post_transform(node: Node) -> str:
    """Return the name of the function that `node` applies to its scores."""
    for attribute in node.attribute:
        if attribute.name == "post_transform":
            return str(attribute.s.decode()) or _TRANSFORMS[attribute.i]
    return "NONE"


def find_out_of_range_sets(node: Node) -> list[int]:
    """Return the indices of an opset 5 node's BRANCH_MEMBER tests with a member outside 0 to 30.

    onnxruntime truncates the feature to an integer for those tests, and for no others.
    """
    tests = _read_opset5(_read_attributes(node)).tests.values()
    return [
        index
        for index, test in enumerate(tests)
        if test.mode == "BRANCH_MEMBER" and not all(0 <= member <= 30 for member in test.values)
    ]


def _read_attributes(node: Node) -> dict[str, Any]:
    """Return the attributes with tensors as lists, and ``NAME_as_tensor`` under NAME."""
    from onnx import helper, numpy_helper

    attributes = {}
    for attribute in node.attribute:
        value = helper.get_attribute_value(attribute)
        if attribute.HasField("t"):
            attributes[attribute.name.removesuffix("_as_tensor")] = numpy_helper.to_array(
                value
            ).tolist()
        else:
            attributes.setdefault(attribute.name, value)
    return attributes


def _read_trees_by_ids(attributes: Mapping[str, Any], kind: str) -> _StoredTrees:
    """Read an ONNX-ML tree ensemble of opset 1 or 3, whose nodes have tree and node IDs."""
    names = ("treeids", "nodeids", "modes", "featureids", "values", "truenodeids", "falsenodeids")
    lists = [attributes[f"nodes_{name}"] for name in names]
    missing = attributes.get("nodes_missing_value_tracks_true") or [0] * len(lists[0])
    tests = dict[Hashable, _StoredBranch]()
    votes = dict[Hashable, _Votes]()
    for tree, node_id, mode, feature, value, true, false, nan in zip(*lists, missing, strict=True):
        if mode == b"LEAF":
            votes[tree, node_id] = []
        else:
            tests[tree, node_id] = _StoredBranch(
                mode=mode.decode(),
                feature=feature,
                values=(value,),
                missing_is_true=bool(nan),
                true=(tree, true),
                false=(tree, false),
            )
    if len(tests.keys() | votes.keys()) < len(missing):
        raise ValueError("two nodes of a tree have the same ID")
    voters = [attributes[f"{kind}_{name}"] for name in ("treeids", "nodeids", "ids", "weights")]
    for tree, node_id, column, weight in zip(*voters, strict=True):
        if (tree, node_id) in votes:
            votes[tree, node_id].append((column, weight))
        elif (
            tree,
            node_id,
        ) not in tests:  # old versions of onnxmltools wrote weights for branches too
            raise ValueError(
                f"it has a weight for node {node_id} of tree {tree}, which does not exist"
            )
    children = {key for test in tests.values() for key in (test.true, test.false)}
    roots: dict[int, Hashable] = {}
    for key in zip(lists[0], lists[1], strict=True):
        if key not in children:
            roots.setdefault(key[0], key)
    if len(roots) < len(set(lists[0])):
        raise ValueError("a branch leads back to the root of its tree")
    return _StoredTrees(tests, votes, [roots[tree] for tree in dict.fromkeys(lists[0])])


def _read_opset5(attributes: Mapping[str, Any]) -> _StoredTrees:
    """Read an ONNX-ML tree ensemble of opset 5, which lists branches and leaves apart."""
    names = ("modes", "featureids", "splits", "trueleafs", "truenodeids")
    lists = [attributes[f"nodes_{name}"] for name in (*names, "falseleafs", "falsenodeids")]
    missing = attributes.get("nodes_missing_value_tracks_true") or [0] * len(lists[0])
    members = iter(attributes.get("membership_values", ()))
    tests = dict[Hashable, _StoredBranch]()
    for index, (nan, mode, feature, split, *ends) in enumerate(zip(missing, *lists, strict=True)):
        values = list(_take_until_nan(members)) if MODES[mode] == "BRANCH_MEMBER" else [split]
        # A node's key is (whether it is a leaf, its index among the leaves or the branches).
        # `ends` holds that pair for the true child, and then for the false child.
        true = (bool(ends[0]), ends[1])
        false = (bool(ends[2]), ends[3])
        tests[False, index] = _StoredBranch(MODES[mode], feature, values, bool(nan), true, false)
    weights = enumerate(zip(attributes["leaf_targetids"], attributes["leaf_weights"], strict=True))
    votes: dict[Hashable, _Votes] = {(True, leaf_index): [vote] for leaf_index, vote in weights}
    return _StoredTrees(tests, votes, [(False, root) for root in attributes["tree_roots"]])


def _take_until_nan(values: Iterator[float]) -> Iterator[float]:
    for value in values:
        if isnan(value):
            return
        yield value


def _base_scores(base_values: Sequence[float] | None, columns: int) -> tuple[float, ...]:
    """Return one base value for each of the `columns`; zeros if the node has none."""
    if columns > MAX_COLUMNS:
        raise UnsupportedModel(
            f"the trees have {columns:,} outputs; the limit is {MAX_COLUMNS:,}. "
            "Fit them with fewer outputs"
        )
    if columns < 1 or (base_values and len(base_values) != columns):
        raise ValueError(f"it has {len(base_values or ())} base values for {columns} scores")
    return tuple(base_values or [0.0] * columns)


def _build_classifier(stored: _StoredTrees, attributes: Mapping[str, Any]) -> Ensemble:
    """Build the ensemble of a TreeEnsembleClassifier. Text labels become their indices."""
    labels = tuple(
        attributes.get("classlabels_int64s") or range(len(attributes["classlabels_strings"]))
    )
    base = attributes.get("base_values") or []
    positive = min(attributes["class_weights"]) >= 0
    if len(labels) == 2:
        return _build_binary_classifier(stored, Ensemble((), tuple(base), labels=labels), positive)
    if len(labels) < 2:
        raise UnsupportedModel("the trees have only one class: train them on two or more")
    # A class without votes cannot win. If the best score is always above 0, that holds by itself.
    above_zero = positive and any(
        all(any(weight for _, weight in votes) for votes in tree) for tree in stored.leaves()
    )
    counts_absence = not (base or above_zero or len(stored.always_scored_columns()) == len(labels))
    return _build(
        stored, Ensemble((), _base_scores(base, len(labels)), "sum", counts_absence, labels)
    )


def _build_binary_classifier(stored: _StoredTrees, ensemble: Ensemble, positive: bool) -> Ensemble:
    """Build a binary classifier by onnxruntime's rules for its scores and its decision.

    The rules depend on which classes have leaf weights and on the number of base values. Exporters
    give weights to the first class alone, with at most one base value, except CatBoost, which gives
    them to both. `positive` says that no weight is negative, as for probabilities.
    """
    voted = {column for votes in stored.votes.values() for column, _ in votes}
    if len(ensemble.base) > 2 or not voted <= {0, 1}:
        raise ValueError("it has votes or base values for more than its two classes")
    if 1 in voted and 1 not in stored.always_scored_columns():
        raise UnsupportedModel(
            "some inputs give the second of the trees' two classes no vote, and then its score is "
            "not defined: give each leaf a weight for it, which may be 0"
        )
    first, second = (*ensemble.base, 0.0, 0.0)[:2]
    threshold = 0.5 if positive else 0.0
    two_bases = len(ensemble.base) == 2
    base: tuple[float, ...]
    # A `BinaryDecision` chooses the second class if the score in a column is above a threshold.
    # With a `complement` c, there is only one score s, and the output is (c − s, s).
    if voted == {0} and not two_bases:
        base = (first,)
        decision = BinaryDecision(0, threshold, complement=2 * threshold)
    elif voted == {0}:
        base = (first, 0.0)
        decision = BinaryDecision(0, threshold)
    elif voted == {1}:
        base = (0.0, second)
        decision = BinaryDecision(1, threshold)
    elif two_bases:
        base = (second,)
        decision = BinaryDecision(0, 0.0, complement=0.0)
    else:
        base = (first, 0.0)
        decision = BinaryDecision(1, 0.0)
    if two_bases:  # the votes for the second class are then ignored
        first_class_votes = {
            key: [vote for vote in votes if not vote[0]] for key, votes in stored.votes.items()
        }
        stored = replace(stored, votes=first_class_votes)
    labels = (0, 1) if len(voted) == 2 else ensemble.labels
    return _build(stored, replace(ensemble, base=base, labels=labels, decision=decision))


def _build(stored: _StoredTrees, ensemble: Ensemble) -> Ensemble:
    """Build the decision trees of `ensemble` from their ONNX form, without recursion."""
    builder = _TreeBuilder(ensemble)
    entered = set[Hashable]()
    make_leaf = cache(builder.leaf)  # most leaves of a forest have the same few votes
    subtrees: dict[Hashable, Tree] = {
        key: make_leaf(tuple(votes)) for key, votes in stored.votes.items()
    }
    pending = list(stored.roots)
    while pending:
        key = pending[-1]
        if key in subtrees:
            pending.pop()
            continue
        test = stored.tests[key]
        if test.true in subtrees and test.false in subtrees:
            subtrees[key] = builder.make_branch(test, subtrees[test.true], subtrees[test.false])
        elif key in entered:
            raise ValueError("a branch leads back to itself, so its decision tree has a cycle")
        else:
            entered.add(key)
            pending += (test.true, test.false)
    if not stored.roots:
        raise ValueError("it has no trees, and a tree ensemble needs at least one")
    ensemble = replace(ensemble, trees=tuple(subtrees[root] for root in stored.roots))
    if ensemble.size > MAX_BRANCHES:
        raise UnsupportedModel(
            f"the trees have {ensemble.size:,} branches, and the limit is {MAX_BRANCHES:,}: train "
            "fewer or shallower trees"
        )
    if (members := sum(map(builder.set_sizes, ensemble.trees))) > MAX_MEMBERS:
        raise UnsupportedModel(
            f"the sets of categories that the trees' splits test have {members:,} members, and "
            f"the limit is {MAX_MEMBERS:,}: train fewer trees, or with fewer categories"
        )
    return ensemble


class _TreeBuilder:
    """Creates tree nodes, and reuses one object for all equal subtrees.

    A branch whose two children are the same object has no effect, and is left out.
    """

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._leaves: dict[VotingLeaf, VotingLeaf] = {}
        self._branches: dict[tuple[Any, ...], Branch] = {}
        # For each branch, the number of set members in its whole subtree.
        self._members: dict[Branch, int] = {}
        extremes: dict[str, Callable[[list[float]], float]] = {"min": min, "max": max}
        self._combine = extremes.get(ensemble.aggregate, sum)

    def set_sizes(self, tree: Tree) -> int:
        """Count the categories in a tree's set-membership tests, with shared subtrees repeated."""
        return self._members[tree] if isinstance(tree, Branch) else 0

    def leaf(self, votes: Sequence[tuple[int, float]]) -> VotingLeaf:
        """Return a decision tree leaf, with the weights for each score column combined."""
        weights = defaultdict[int, list[float]](list)
        for column, weight in votes:
            if not 0 <= column < self._ensemble.columns:
                raise ValueError(f"a leaf votes for the score {column}, which does not exist")
            if weight or self._ensemble.counts_absence:
                weights[column].append(weight)
        combined = (
            (score, float(np.float32(self._combine(summands))))
            for score, summands in weights.items()
        )
        leaf = VotingLeaf(tuple(sorted(combined)))
        return self._leaves.setdefault(leaf, leaf)

    def make_branch(self, test: _StoredBranch, true: Tree, false: Tree) -> Tree:
        """Return `test` normalised to ``x <= threshold`` or to a test of set membership."""
        mode = test.mode.removeprefix("BRANCH_")
        feature = test.feature
        missing = test.missing_is_true
        if test.mode not in MODES or feature < 0:
            raise ValueError(
                f"a node has the mode {test.mode!r} and the feature {feature}, which is not a "
                "valid decision tree branch"
            )
        values = tuple(value for value in test.values if not isnan(value))
        if mode == "NEQ":  # NaN differs from everything
            return self._make_membership_branch(feature, values, False, false, true)
        if mode in ("EQ", "MEMBER") or not values:
            return self._make_membership_branch(feature, values, missing, true, false)
        if mode in ("GT", "GTE"):
            true, false, missing = false, true, not missing
        strict = mode in ("LT", "GTE")
        value = values[0]
        if strict and value == -inf:
            return self._make_membership_branch(feature, (), missing, true, false)
        # In float32, x < value is the same as x <= the next smaller number.
        if strict:
            with np.errstate(over="ignore"):
                value = float(np.nextafter(np.float32(value), np.float32(-inf)))
        # Adding 0.0 turns -0.0 into 0.0.
        return self._intern_node(feature, value + 0.0, None, missing, true, false)

    def _make_membership_branch(
        self, feature: int, members: tuple[float, ...], missing: bool, left: Tree, right: Tree
    ) -> Tree:
        """Return a set-membership branch, merging the series of equalities of LightGBM exports."""
        members = tuple(value + 0.0 for value in members)
        if (
            isinstance(right, Branch)
            and right.members is not None
            and len(right.members) < _MAX_MERGED_MEMBERS
            and right.feature == feature
            and right.left is left
        ):
            members = members + right.members
            missing = missing or right.missing_left
            right = right.right
        if not members and not missing:
            return right
        return self._intern_node(feature, 0.0, tuple(sorted(set(members))), missing, left, right)

    def _intern_node(
        self,
        feature: int,
        threshold: float,
        members: tuple[float, ...] | None,
        missing_left: bool,
        left: Tree,
        right: Tree,
    ) -> Tree:
        """Return the one shared branch with these fields, or the child if both are the same."""
        if left is right:
            return left
        size = 1 + left.size + right.size
        depth = 1 + max(left.depth, right.depth)
        if depth > MAX_DEPTH:
            raise UnsupportedModel(
                f"a tree is more than {MAX_DEPTH} levels deep: train it with a smaller max_depth"
            )
        fields = feature, threshold, members, missing_left, left, right
        branch = self._branches.setdefault(fields, Branch(*fields, size, depth))
        self._members[branch] = len(members or ()) + self.set_sizes(left) + self.set_sizes(right)
        return branch
