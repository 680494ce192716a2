"""Joins single trees whose results are summed into one ensemble.

skl2onnx writes each tree of an isolation forest as an ensemble that gives the number of its leaf,
and then three dozen nodes that compute a depth from that number. Here they run once for each leaf.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import remove_unused_nodes

_TREE = "TreeEnsembleRegressor"
# The element-wise operators that may lie between a tree and the Sum.
_POINTWISE = """
    Add Cast Div Equal Greater Identity LabelEncoder Less Log Max Min Mul Neg Reshape Sub
"""
_SILENT = 4  # onnxruntime's severity "fatal"
# The attributes ``nodes_...`` that are joined without a change.
_NODE_ATTRIBUTES = ("nodeids", "modes", "values", "truenodeids", "falsenodeids")


@dataclass(frozen=True)
class _Summand:
    """One operand of an ONNX Sum: a decision `tree`, and the `nodes` applied to its result.

    `attributes` are those of `tree`. `source` names the feature matrix, and `columns` are the
    indices that a Gather selects from it for this tree, or None for all.
    """

    tree: Any
    attributes: dict[str, Any]
    nodes: list[Any]
    source: str
    columns: Array | None


def join_trees(model: Any) -> bool:
    """Merge each ONNX Sum of single decision trees into an ensemble; True if any was."""
    kinds = {node.op_type for node in model.graph.node}
    if not kinds >= {_TREE, "Sum"}:
        return False
    graph = _GraphIndex(model)
    changed = False
    for node in model.graph.node:
        terms = [graph.trace_to_tree(name) for name in node.input] if node.op_type == "Sum" else []
        summands = [term for term in terms if term is not None]
        trees = {term.tree.output[0] for term in summands}
        if not summands or len(trees) < len(terms) or len({term.source for term in summands}) > 1:
            continue
        if (weights := graph.evaluate_at_leaves(summands, list(node.input))) is not None:
            node.CopyFrom(_make_ensemble_node(summands, weights, node.output[0]))
            changed = True
    if changed:
        remove_unused_nodes(model.graph)
    return changed


class _GraphIndex:
    """The nodes and constants of a model, by the names of their values."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._nodes = list(model.graph.node)
        # The index of the node that computes each value.
        self._producer_indices = {
            name: n for n, node in enumerate(self._nodes) for name in node.output
        }
        self._constants = {tensor.name: tensor for tensor in model.graph.initializer}

    def _constant(self, name: str) -> Array | None:
        from onnx import numpy_helper

        return numpy_helper.to_array(self._constants[name]) if name in self._constants else None

    def trace_to_tree(self, name: str) -> _Summand | None:
        """Trace the tensor `name` back to a single decision tree; None if it depends on more."""
        from onnx.helper import get_attribute_value

        node_indices = set[int]()
        trees = set[int]()
        todo = [name]
        while todo:
            if (node_index := self._producer_indices.get(todo.pop())) is None:
                return None
            node = self._nodes[node_index]
            if node.op_type == _TREE:
                trees.add(node_index)
            elif node_index not in node_indices:
                if not self._is_elementwise(node):
                    return None
                node_indices.add(node_index)
                todo += [operand for operand in node.input if operand not in self._constants]
        if len(trees) != 1:
            return None
        tree = self._nodes[trees.pop()]
        attributes = {
            attribute.name: get_attribute_value(attribute) for attribute in tree.attribute
        }
        leaves = attributes.get("target_nodeids", [])
        is_single_tree = (
            len(set(attributes.get("nodes_treeids", ()))) == attributes.get("n_targets", 1) == 1
        )
        is_plain = attributes.get("post_transform", b"NONE") == b"NONE" and not attributes.get(
            "base_values"
        )
        has_weight_per_leaf = (
            len(set(leaves)) == len(leaves) == attributes.get("nodes_modes", []).count(b"LEAF")
        )
        if not (
            is_single_tree and is_plain and has_weight_per_leaf and "target_weights" in attributes
        ):
            return None
        return _Summand(
            tree, attributes, [self._nodes[n] for n in sorted(node_indices)], *self._input_of(tree)
        )

    def _is_elementwise(self, node: Any) -> bool:
        constants = [array for array in map(self._constant, node.input) if array is not None]
        if node.op_type == "Reshape":
            return [array.tolist() for array in constants] == [[-1, 1]]
        return node.op_type in _POINTWISE.split() and all(array.size == 1 for array in constants)

    def _input_of(self, tree: Any) -> tuple[str, Array | None]:
        """Return a decision tree's input matrix, and the subset of columns it gets, if any."""
        node_index = self._producer_indices.get(tree.input[0])
        node = None if node_index is None else self._nodes[node_index]
        if node is not None and node.op_type == "Gather" and [a.i for a in node.attribute] == [1]:
            columns = self._constant(node.input[1])
            if columns is not None and columns.ndim == 1 and (columns >= 0).all():
                return node.input[0], columns
        return tree.input[0], None

    def evaluate_at_leaves(self, terms: list[_Summand], names: list[str]) -> list[Array] | None:
        """Evaluate each summand for every leaf of its decision tree; None if that fails."""
        from onnx import TensorProto, helper

        from tinymlaas.models.onnx.ort import ort

        nodes = [node for term in terms for node in term.nodes]
        read = {name for node in nodes for name in node.input}
        tree_outputs = [term.tree.output[0] for term in terms]
        inputs, outputs = (
            [helper.make_tensor_value_info(name, TensorProto.FLOAT, [None, 1]) for name in side]
            for side in (tree_outputs, names)
        )
        constants = [tensor for name, tensor in self._constants.items() if name in read]
        part = helper.make_model(
            helper.make_graph(nodes, "leaves", inputs, outputs, constants),
            opset_imports=self._model.opset_import,
            ir_version=self._model.ir_version,
        )
        leaves = [np.array(t.attributes["target_weights"], np.float32)[:, None] for t in terms]
        options = ort.SessionOptions()
        options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
        options.intra_op_num_threads = 1
        options.log_severity_level = _SILENT
        try:
            session = ort.InferenceSession(part.SerializeToString(), options)
            return list(session.run(None, dict(zip(tree_outputs, leaves, strict=True))))
        except Exception:  # its classes have no public common base; the trees then stay apart
            return None


def _make_ensemble_node(terms: list[_Summand], weights: list[Array], output: str) -> Any:
    """Return one regressor with the trees of all `terms`, whose leaves have the new `weights`."""
    from onnx import helper

    joined = defaultdict[str, list[Any]](list)
    for number, (term, votes) in enumerate(zip(terms, weights, strict=True)):
        attributes = term.attributes
        features = attributes["nodes_featureids"]
        count = len(attributes["nodes_modes"])
        for name in _NODE_ATTRIBUTES:
            joined[f"nodes_{name}"] += attributes[f"nodes_{name}"]
        missing = "nodes_missing_value_tracks_true"
        joined[missing] += attributes.get(missing) or [0] * count
        joined["nodes_featureids"] += (
            features if term.columns is None else term.columns[features].tolist()
        )
        joined["nodes_treeids"] += [number] * count
        joined["target_treeids"] += [number] * len(votes)
        joined["target_ids"] += [0] * len(votes)
        joined["target_nodeids"] += attributes["target_nodeids"]
        joined["target_weights"] += votes.ravel().tolist()
    ensemble_attributes: dict[str, Any] = {"domain": "ai.onnx.ml", "n_targets": 1, **joined}
    return helper.make_node(_TREE, [terms[0].source], [output], **ensemble_attributes)
