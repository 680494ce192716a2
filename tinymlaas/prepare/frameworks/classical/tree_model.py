"""Holds the trees of any library in one form, and writes them as ONNX nodes.

The nodes of all trees are kept in the parallel lists of ONNX's TreeEnsembleRegressor. A node's
*position* is its index in those lists, and its *number* is its index within its own tree.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical.products import Products
from tinymlaas.prepare.frameworks.classical.readings import (
    LARGEST,
    Scaling,
    convert_thresholds,
    round_down,
)

ML_DOMAIN = "ai.onnx.ml"
OPSETS = {"": 17, ML_DOMAIN: 3}
_INT64 = 7  # in onnx.TensorProto
# The error of a feature that earlier steps compute in float32, as a share of its largest threshold.
_ROUNDING = 2e-6


@dataclass(frozen=True)
class TreeSplit:
    """A branch: `left` if the feature is at most `threshold`, or is among the `members`.

    `left` and `right` are nodes in the library's own form, or leaves or splits.
    """

    feature: int
    missing_left: bool
    left: Any
    right: Any
    threshold: float = 0.0
    members: Sequence[float] | None = None


@dataclass(frozen=True)
class Leaf:
    """A leaf that adds its `weights` to the scores from the one numbered `first` on."""

    first: int
    weights: Sequence[float]


@dataclass(frozen=True)
class TreeInputs:
    """What trees are given in a module: features that still lack their `scale`.

    Those that are not `exact` are computed in float32, where the library has float64.
    They may be the `products` of polynomial features.
    """

    scale: Scaling | None = None
    exact: Array | bool = True
    products: Products | None = None


class Link(Enum):
    """The function that turns the sums of the trees into predictions."""

    IDENTITY = auto()
    SIGMOID = auto()
    SOFTMAX = auto()
    EXP = auto()
    SOFTPLUS = auto()
    SIGNED_SQUARE = auto()
    STEP = auto()


_OPERATORS = {
    Link.SIGMOID: "Sigmoid",
    Link.SOFTMAX: "Softmax",
    Link.EXP: "Exp",
}


@dataclass
class TreeModel:
    """Decision trees, whose predictions are ``link(scale * sums + base)``.

    Attributes:
        features: The number of inputs.
        width: The number of predictions.
        link: The function that is applied last.
        scale: The factor on the sums of the trees.
        base: What is added to each scaled sum.
        average: Whether the sums are divided by the number of trees.
        linear: Whether each prediction has one sum for a constant, and then one for the coefficient
            of each feature.
        missing: For each feature, another value than NaN that also means that it is missing.
        missing_margin: How far a value may lie from that, and still be missing.
        zero_is_missing: Whether 0 also means that a feature is missing.
        categories: The values of each categorical feature.
        texts: The texts of each feature that has them. The feature is a text's index among these.
        from_pandas: Whether the categorical features are columns of that type in a DataFrame.
        data_side: +1 if training values may lie just above a threshold, and -1 if on it.
        double: Whether the library compares in float64.
        threshold: Of two classes, the second is predicted if its probability is above this.
    """

    features: int
    width: int = 1
    link: Link = Link.IDENTITY
    scale: float = 1.0
    base: Sequence[float] = (0.0,)
    average: bool = False
    linear: bool = False
    missing: Sequence[float] | None = None
    missing_margin: float = 0.0
    zero_is_missing: bool = False
    categories: dict[int, Sequence[float]] = field(default_factory=dict)
    texts: dict[int, Sequence[Any]] = field(default_factory=dict)
    from_pandas: bool = False
    data_side: int = 0
    double: bool = False
    threshold: float = 0.5
    # The attributes of ONNX's TreeEnsembleRegressor, by name, for all trees so far.
    _lists: defaultdict[str, list[Any]] = field(default_factory=lambda: defaultdict(list))
    _trees: int = 0

    def set_categories(self, feature: int, values: Sequence[Any]) -> None:
        """Record the categories of `feature`, which are numbers or text; NaN and None are none."""
        values = [category for category in values if category is not None and category == category]  # noqa: PLR0124
        if any(isinstance(category, str) for category in values):
            self.texts[feature] = values
            values = range(len(values))
        self.categories[feature] = [float(category) for category in values]

    def add_tree(self, root: Any, read: Callable[[Any], TreeSplit | Leaf]) -> None:
        """Add the tree at `root`; `read` translates one node of the library's."""
        lists = self._lists
        start = len(lists["nodes_modes"])
        # Each pending node comes with the list, and the positions in it, that get its number.
        pending: list[tuple[Any, str, Sequence[int]]] = [(root, "nodes_truenodeids", ())]
        while pending:
            library_node, side, parents = pending.pop()
            node = (
                library_node if isinstance(library_node, TreeSplit | Leaf) else read(library_node)
            )
            first = len(lists["nodes_modes"])
            for position in parents:
                lists[side][position] = first - start
            if isinstance(node, Leaf):
                self._add_leaf(node, start)
                continue
            # A set is a series of equalities with one left side; nothing equals NaN.
            tests_membership = node.members is not None
            values = [node.threshold] if node.members is None else list(node.members) or [np.nan]
            for value in values:
                mode = "BRANCH_EQ" if tests_membership else "BRANCH_LEQ"
                self._add_node(start, mode, node.feature, value, node.missing_left)
            test_ids = range(first, first + len(values))
            pending.append((node.left, "nodes_truenodeids", test_ids))
            pending.append((node.right, "nodes_falsenodeids", test_ids[-1:]))
        self._trees += 1

    def _add_node(self, start: int, mode: str, feature: int, value: float, missing: bool) -> int:
        """Append a node to the tree that begins at the position `start`, and return its number.

        `missing` says that a missing value takes the true branch. The false branch leads to the
        next node, as such a series needs, until `add_tree` sets it.
        """
        number = len(self._lists["nodes_modes"]) - start
        fields = {
            "treeids": self._trees,
            "nodeids": number,
            "modes": mode,
            "featureids": int(feature),
            "values": float(value),
            "truenodeids": 0,
            "falsenodeids": 0 if mode == "LEAF" else number + 1,
            "missing_value_tracks_true": int(missing),
        }
        for name, field_value in fields.items():
            self._lists[f"nodes_{name}"].append(field_value)
        return number

    def _add_leaf(self, leaf: Leaf, start: int) -> None:
        number = self._add_node(start, "LEAF", 0, 0.0, False)
        # Only weights other than zero are stored, but every leaf gets at least one entry.
        votes = [vote for vote in enumerate(leaf.weights, leaf.first) if vote[1]]
        for column, weight in votes or [(leaf.first, 0.0)]:
            fields = {"treeids": self._trees, "nodeids": number, "ids": column}
            for name, field_value in (*fields.items(), ("weights", float(weight))):
                self._lists[f"target_{name}"].append(field_value)

    def thresholds(self) -> Mapping[int, Sequence[float]]:
        """Return the thresholds of each feature that has any."""
        by_feature = defaultdict[int, list[float]](list)
        names = ("nodes_modes", "nodes_featureids", "nodes_values")
        for mode, feature, value in zip(*map(self._lists.__getitem__, names), strict=True):
            if mode == "BRANCH_LEQ" and abs(value) < LARGEST:
                by_feature[feature].append(value)
        return by_feature

    def find_leaf_bounds(self, limit: int) -> Array:
        """Return, for up to `limit` leaves, the lower and the upper bound of each feature.

        Half of them have the extreme weights of each score, so that rare classes are there.
        """
        names = ("nodeids", "modes", "featureids", "values", "truenodeids", "falsenodeids")
        nodes = list(zip(*(self._lists[f"nodes_{name}"] for name in names), strict=True))
        parents = {}  # by position in `nodes`
        for position, (number, mode, _, _, left, right) in enumerate(nodes):
            if mode != "LEAF":
                # Nodes are numbered within their tree, which begins at `position - number`.
                parents[position - number + right] = position
                parents[position - number + left] = position
        leaves = self._choose_leaves(limit)
        bounds = np.full((len(leaves), 2, self.features), [[-np.inf], [np.inf]])
        for (low, high), leaf in zip(bounds, leaves, strict=True):
            child = leaf
            while child in parents:
                position = parents[child]
                number, mode, feature, value, left, _ = nodes[position]
                if mode == "BRANCH_LEQ" and abs(value) < LARGEST:
                    if child == position - number + left:
                        high[feature] = min(high[feature], value)
                    else:
                        low[feature] = max(low[feature], value)
                child = position
        return bounds

    def _choose_leaves(self, limit: int) -> list[int]:
        """Return the positions of up to `limit` leaves: extreme ones first, then random ones."""
        names = ("treeids", "nodeids", "ids", "weights")
        trees, numbers, scores, weights = (np.array(self._lists[f"target_{n}"]) for n in names)
        positions = np.searchsorted(self._lists["nodes_treeids"], trees) + numbers
        count = max(limit // (4 * len(set(scores))), 1)
        extreme_leaves = []
        for score in np.unique(scores):
            ranked = positions[scores == score][np.argsort(weights[scores == score], kind="stable")]
            extreme_leaves += [*ranked[-count:], *ranked[:count]]
        random_leaves = np.random.default_rng(0).permutation(np.unique(positions))[:limit]
        return list(dict.fromkeys((*extreme_leaves, *random_leaves)))[:limit]

    def _convert_thresholds(self, inputs: TreeInputs) -> Array:
        """Return the float32 value of each node."""
        values = np.array(self._lists["nodes_values"])
        has_threshold = np.array(self._lists["nodes_modes"]) == "BRANCH_LEQ"
        features = np.array(self._lists["nodes_featureids"])[has_threshold]
        comparison: dict[str, Any] = {"double": self.double, "data_side": self.data_side}
        converted = move_thresholds(
            features, values[has_threshold], self.features, inputs.scale, **comparison
        )
        # Training values may lie right at a threshold. If the module computes the feature, the
        # threshold is moved away from them by more than that computation's error.
        largest = np.zeros(self.features)
        np.maximum.at(
            largest, features, np.where(np.abs(converted) < LARGEST, np.abs(converted), 0)
        )
        margins = np.where(inputs.exact, 0, _ROUNDING * largest)
        converted = converted - self.data_side * margins[features]
        if inputs.products:
            converted = inputs.products.settle_ties(
                features, values[has_threshold], converted, **comparison
            )
        values[has_threshold] = converted
        return np.asarray(round_down(values))

    def write(self, nodes: Builder, x: str, inputs: TreeInputs | None = None) -> str:
        """Add the nodes that predict from the float32 matrix `x`; return the predictions' name."""
        if not self._trees:
            raise UnsupportedModel("the model has no trees: train it for at least one round")
        tree_input = x
        # The trees know only NaN as missing, so other markers are replaced by it.
        if self.missing is not None:
            distance = nodes.add("Abs", nodes.add("Sub", x, nodes.constant(self.missing)))
            marked = nodes.add("LessOrEqual", distance, nodes.constant(self.missing_margin))
            tree_input = nodes.add("Where", marked, nodes.constant(np.nan), x)
        inputs = inputs or TreeInputs()
        if self.zero_is_missing:
            is_zero = self._add_zero_test(nodes, x, inputs.scale)
            tree_input = nodes.add("Where", is_zero, nodes.constant(np.nan), tree_input)
        scores = self._add_trees(nodes, tree_input, inputs)
        # Multiply each prediction's sums with (1, features), and add them up.
        if self.linear:
            x_without_nan = nodes.add(
                "Where", nodes.add("IsNaN", tree_input), nodes.constant(0.0), x
            )
            terms = nodes.add("Concat", nodes.constant([[1.0]]), x_without_nan, axis=1)
            rows = nodes.add("Reshape", scores, nodes.constant([1, self.width, -1], np.int64))
            last = nodes.constant([2], np.int64)
            scores = nodes.add("ReduceSum", nodes.add("Mul", rows, terms), last, keepdims=0)
        if self.scale != 1:
            scores = nodes.add("Mul", scores, nodes.constant(self.scale))
        if any(self.base):
            scores = nodes.add("Add", scores, nodes.constant(self.base))
        return add_link(nodes, scores, self.link)

    def _add_zero_test(self, nodes: Builder, x: str, scale: Scaling | None) -> str:
        """Add nodes that tell which features are 0 once they have their `scale`."""
        if scale is None:
            return nodes.add("Equal", x, nodes.constant(0.0))
        # An input scales to 0 if it is above the last one that gives a negative number, and at most
        # the last one that gives 0.
        limits = np.full((2, self.features), [[-np.finfo(np.float32).smallest_subnormal], [0.0]])
        below, last = convert_thresholds(limits, scale, double=False, data_side=0)
        is_above = nodes.add("Greater", x, nodes.constant(below))
        return nodes.add("And", is_above, nodes.add("LessOrEqual", x, nodes.constant(last)))

    def _add_trees(self, nodes: Builder, x: str, inputs: TreeInputs) -> str:
        from onnx import helper

        attributes: dict[str, Any] = {
            **self._lists,
            "nodes_values": self._convert_thresholds(inputs).tolist(),
            "n_targets": self.width * (1 + self.linear * self.features),
            "aggregate_function": "AVERAGE" if self.average else "SUM",
        }
        name = nodes.fresh_name()
        node = helper.make_node(
            "TreeEnsembleRegressor", [x], [name], domain=ML_DOMAIN, **attributes
        )
        nodes.append(node)
        return name


def move_thresholds(
    features: Array,
    values: Array,
    count: int,
    scale: Scaling | None,
    *,
    double: bool = False,
    data_side: int = 0,
) -> Array:
    """Return the float32 thresholds on a module's inputs; see `readings.convert_thresholds`.

    Each of the `values` is a threshold of one of the `features`, of which there are `count`.
    """
    if not len(values):
        return values
    # One column for each feature, with each of its thresholds once.
    pairs, pair_of_value = np.unique(np.c_[features, values], axis=0, return_inverse=True)
    columns = pairs[:, 0].astype(int)
    rows = np.arange(len(pairs)) - np.searchsorted(columns, columns)
    matrix = np.zeros((rows.max() + 1, count))
    matrix[rows, columns] = pairs[:, 1]
    converted = convert_thresholds(matrix, scale, double=double, data_side=data_side)
    # A threshold at the largest float only separates missing values from numbers, so it stays.
    return np.where(values >= LARGEST, LARGEST, converted[rows, columns][pair_of_value.ravel()])


def add_link(nodes: Builder, scores: str, link: Link) -> str:
    """Add the nodes of the function `link`; return the name of its result."""
    if link is Link.SIGNED_SQUARE:
        return nodes.add("Mul", scores, nodes.add("Abs", scores))
    if link is Link.SOFTPLUS:
        return nodes.add("Log", nodes.add("Add", nodes.add("Exp", scores), nodes.constant(1.0)))
    if link is Link.STEP:
        return nodes.add("Cast", nodes.add("Greater", scores, nodes.constant(0.0)), to=1)
    return scores if link is Link.IDENTITY else nodes.add(_OPERATORS[link], scores)


def add_classes(nodes: Builder, scores: str, width: int, classes: Any) -> tuple[str, str]:
    """Add a classifier's label and its probabilities, given `width` predictions.

    One prediction is the probability of the second class. Labels that are not whole numbers are
    given as their index among `classes`. Without `classes`, each prediction is a label of its own.
    """
    if classes is None:
        above = nodes.add("Greater", scores, nodes.constant(0.5))
        return nodes.add("Cast", above, to=_INT64), scores
    if width == 1:
        # p becomes (1 - p, p).
        signed = nodes.add("Mul", scores, nodes.constant([-1.0, 1.0]))
        scores = nodes.add("Add", signed, nodes.constant([1.0, 0.0]))
    label = nodes.add("ArgMax", scores, axis=1, keepdims=0)
    numbers = class_numbers(classes)
    if numbers is not None and numbers != list(range(len(numbers))):
        label = nodes.add("Gather", nodes.constant(numbers, np.int64), label)
    return label, scores


def class_numbers(classes: Any) -> list[int] | None:
    """Return the `classes` as integers; None if they are text or fractions."""
    values = np.asarray(classes).tolist()
    are_integers = all(isinstance(label, int | float) and label == int(label) for label in values)
    return [int(label) for label in values] if are_integers else None
