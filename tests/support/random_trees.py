"""Makes ONNX models of many random tree ensembles, and inputs that lie on their thresholds."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import count

import numpy as np
from onnx import TensorProto, helper, numpy_helper

FEATURES = 6
MODES = ("LEQ", "LT", "GTE", "GT", "EQ", "NEQ", "MEMBER")
AGGREGATES = ("AVERAGE", "SUM", "MIN", "MAX")
TRANSFORMS = ("NONE", "SOFTMAX", "LOGISTIC", "SOFTMAX_ZERO", "PROBIT")
_TINY = float(np.finfo(np.float32).smallest_subnormal)
_CATEGORIES = (0.0, 1.0, 2.0, 3.0, -1.0, 40.0)
_SPECIAL = (-0.0, _TINY, -_TINY, np.inf, -np.inf, 3e38, -3e38, *_CATEGORIES)


@dataclass
class Node:
    """A branch, or without `sides` a leaf."""

    mode: str = "LEAF"
    feature: int = 0
    values: list[float] = field(default_factory=lambda: [0.0])
    missing: int = 0
    sides: tuple[Node, ...] = ()
    votes: list[tuple[int, float]] = field(default_factory=list)

    def all(self) -> list[Node]:
        """Return the distinct nodes of this subtree, each before its children."""
        found = [self, *(each for side in self.sides for each in side.all())]
        last = {id(each): at for at, each in enumerate(found)}
        return [each for at, each in enumerate(found) if last[id(each)] == at]


class Ensembles:
    """One model whose outputs are those of `size` ensembles. The seed also chooses its opset."""

    def __init__(self, seed: int, size: int) -> None:
        self.rng = np.random.default_rng(seed)
        self.opset = 5 if seed % 3 == 2 else 3
        self.real = np.float64 if seed % 5 == 4 else np.float32
        self.rows = 2 if seed % 7 == 3 else 1
        scales = 10.0 ** self.rng.integers(-3, 4, 20)
        self.numbers = np.array([*self.rng.normal(size=20) * scales, *_SPECIAL], self.real)
        kind = helper.np_dtype_to_tensor_dtype(np.dtype(self.real))
        nodes, outputs = [self._ensemble(f"y{at}") for at in range(size)], []
        for node in nodes:
            types = (TensorProto.INT64, kind if self.opset == 5 else TensorProto.FLOAT)
            for name, each in zip(node.output, types[-len(node.output) :], strict=True):
                shape = ["N"] if each == TensorProto.INT64 else ["N", "C" + name]
                outputs.append(helper.make_tensor_value_info(name, each, shape))
        x = helper.make_tensor_value_info("x", kind, [self.rows, FEATURES])
        opsets = [helper.make_opsetid("", 18), helper.make_opsetid("ai.onnx.ml", self.opset)]
        graph = helper.make_graph(nodes, "ensembles", [x], outputs)
        self.model = helper.make_model(graph, opset_imports=opsets, ir_version=10)

    def inputs(self, size: int) -> np.ndarray:
        """Return float32 inputs on the thresholds and next to them, some with NaN of each sign."""
        x = self.rng.choice(self.numbers, (size, self.rows, FEATURES)).astype(np.float32)
        with np.errstate(over="ignore"):
            beside = np.nextafter(x, self.rng.choice(np.float32([np.inf, -np.inf]), x.shape))
        x = np.where(self.rng.random(x.shape) < 0.4, beside, x)
        nans = self.rng.choice(np.uint32([0x7FC00000, 0xFFC00000, 0x7FFFFFFF]), x.shape)
        return np.where(self.rng.random(x.shape) < 0.1, nans.view(np.float32), x)

    def _pick(self, *choices):
        return choices[self.rng.integers(len(choices))]

    def _tree(self, depth, modes, missing, votes) -> Node:
        if depth == 0 or self.rng.random() < 0.15:
            return Node(votes=votes())
        mode, feature = self._pick(*modes), int(self.rng.integers(FEATURES))
        true, false = (self._tree(depth - 1, modes, missing, votes) for _ in range(2))
        size = self.rng.integers(1, 6) if mode == "MEMBER" else 1
        values, nan = self.rng.choice(self.numbers, size).tolist(), int(self.rng.random() < missing)
        if mode != "MEMBER":
            return Node(mode, feature, values, nan, (true, false))
        if self.opset == 5:  # onnxruntime takes only integers as members
            return Node(
                mode, feature, self.rng.choice(_CATEGORIES, size).tolist(), nan, (true, false)
            )
        for value in values:  # as LightGBM's exporter writes a set
            false = Node("EQ", feature, [value], nan, (true, false))
        return false

    def _ensemble(self, name: str):
        rng, classifies = self.rng, self.opset == 3 and self.rng.random() < 0.6
        columns = self._pick(2, 2, 3, 5, 20) if classifies else self._pick(1, 1, 2, 4)
        trees = int(rng.integers(1, 7))
        style = "boosted" if self.opset == 5 else self._pick("forest", "boosted", "dense", "sparse")
        voted = list(range(columns))
        if classifies and columns == 2:
            voted = self._pick([0], [0], [0], [1], [0, 1])
            style = "dense" if len(voted) == 2 else style
        transform = self._pick("NONE", *TRANSFORMS)
        if transform == "PROBIT" and classifies and columns == 2:
            transform = "LOGISTIC"  # onnxruntime leaves a score unwritten
        # PROBIT takes probabilities, and its approximation is noise near 0.5.
        low, high = (
            (0.01 / trees, 0.3 / trees) if transform == "PROBIT" else self._pick((0, 1), (-1, 1))
        )
        if style == "forest" and (transform == "PROBIT" or voted == [1]):
            style = "dense"
        scattered = self.opset == 5 and rng.random() < 0.5

        def votes(tree: int) -> list[tuple[int, float]]:
            if style == "forest":
                samples = self._pick(1, 1, 7, 300)
                shares = rng.multinomial(samples, [1 / columns] * columns) / samples
                return [(column, shares[column] / trees) for column in voted]
            own = [self._pick(*voted) if scattered else voted[tree % len(voted)]]
            some = rng.permutation(voted)[: rng.integers(1, 3)].tolist()
            chosen = {"boosted": own, "dense": voted, "sparse": some}[style]
            return [(column, rng.uniform(low, high)) for column in chosen]

        modes = self._pick(MODES, MODES, ["LEQ", "MEMBER"], *([each] for each in MODES[:4]))
        missing = self._pick(0, 0.5, 1)
        roots = [
            self._tree(self._pick(1, 3, 4, 6), modes, missing, lambda at=at: votes(at))
            for at in range(trees)
        ]
        aggregate = self._pick("SUM", *AGGREGATES)
        if self.opset == 5:
            how = {"aggregate_function": AGGREGATES.index(aggregate), "n_targets": columns}
            how |= {"post_transform": TRANSFORMS.index(transform), **self._by_position(roots)}
            return helper.make_node("TreeEnsemble", ["x"], [name], domain="ai.onnx.ml", **how)
        how = self._by_ids(roots, "class" if classifies else "target")
        bases = self._pick(0, 1, 1, 2) if classifies and columns == 2 else self._pick(0, columns)
        if bases:
            how |= self._reals("base_values", rng.uniform(low, high, bases) / 4)
        if classifies:
            labels = self._pick(range(columns), rng.permutation(50)[:columns] - 9)
            how["classlabels_int64s"] = list(map(int, labels))
            kind, outputs = "TreeEnsembleClassifier", [f"{name}_label", name]
        else:
            how |= {"n_targets": columns, "aggregate_function": aggregate}
            kind, outputs = "TreeEnsembleRegressor", [name]
        how["post_transform"] = transform
        return helper.make_node(kind, ["x"], outputs, domain="ai.onnx.ml", **how)

    def _tensor(self, values):
        return numpy_helper.from_array(np.array(values, self.real))

    def _reals(self, name, values) -> dict:
        if self.real is np.float64:
            return {f"{name}_as_tensor": self._tensor(values)}
        return {name: list(map(float, values))}

    def _by_ids(self, roots: list[Node], kind: str) -> dict:
        nodes, votes = [], []
        for tree, root in enumerate(roots):
            ids = {id(node): at for at, node in enumerate(root.all())}
            for node in root.all():
                mode = f"BRANCH_{node.mode}" if node.sides else "LEAF"
                sides = [ids[id(side)] for side in node.sides] or [0, 0]
                own = ids[id(node)]
                nodes.append((tree, own, mode, node.feature, node.missing, *sides, *node.values))
                votes += [(tree, own, *vote) for vote in node.votes]
        names = ("treeids", "nodeids", "modes", "featureids", "missing_value_tracks_true")
        *columns, values = zip(*nodes, strict=True)
        how = dict(zip((*names, "truenodeids", "falsenodeids"), columns, strict=True))
        trees, leaves, ids, weights = zip(*votes, strict=True)
        return {
            **{f"nodes_{name}": each for name, each in how.items()},
            **{f"{kind}_treeids": trees, f"{kind}_nodeids": leaves, f"{kind}_ids": ids},
            **self._reals("nodes_values", values),
            **self._reals(f"{kind}_weights", weights),
        }

    def _by_position(self, roots: list[Node]) -> dict:
        # This form has no tree that is only a leaf.
        roots = [each if each.sides else Node("LEQ", sides=(each, each)) for each in roots]
        nodes = [node for root in roots for node in root.all()]
        branches = [node for node in nodes if node.sides]
        leaves = [node for node in nodes if not node.sides]
        at = {id(node): n for group in (branches, leaves) for node, n in zip(group, count())}
        modes = np.uint8([MODES.index(node.mode) for node in branches])
        how = {
            "tree_roots": [at[id(root)] for root in roots],
            "nodes_modes": numpy_helper.from_array(modes),
            "nodes_featureids": [node.feature for node in branches],
            "nodes_splits": self._tensor([node.values[0] for node in branches]),
            "nodes_missing_value_tracks_true": [node.missing for node in branches],
            "leaf_targetids": [leaf.votes[0][0] for leaf in leaves],
            "leaf_weights": self._tensor([leaf.votes[0][1] for leaf in leaves]),
        }
        for side, name in enumerate(("true", "false")):
            how[f"nodes_{name}nodeids"] = [at[id(node.sides[side])] for node in branches]
            how[f"nodes_{name}leafs"] = [int(not node.sides[side].sides) for node in branches]
        sets = [[*node.values, np.nan] for node in branches if node.mode == "MEMBER"]
        return how | ({"membership_values": self._tensor(np.concatenate(sets))} if sets else {})
