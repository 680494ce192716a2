"""Readers for classical models: trees, support vector machines and nearest-neighbour distances."""

from __future__ import annotations

from itertools import combinations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Tensor, constant
from tinymlaas.models.graph.from_onnx.elementwise import make_operator_reader
from tinymlaas.models.graph.from_onnx.values import Refusal, Values, identity_order
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at
from tinymlaas.models.onnx.tree_reading import read_ensemble


def read_tree_ensemble(values: Values, node: Node) -> None:
    """Read a tree ensemble. `models.onnx.trees` has already split off its post transform."""
    x = values.raw(node.input[0])
    ensemble = read_ensemble(node)
    needed = 1 + max((branch.feature for branch in ensemble.branches), default=0)
    if len(x.shape) not in (1, 2) or needed > x.shape[-1]:
        raise Refusal(f"its trees read {needed} features, but its input has the shape {x.shape}")
    if x.dtype != FLOAT:
        x = values.graph.add("CAST", x, dtype=FLOAT)
    # The scores are the last output. A classifier's labels are left out if nothing reads them.
    names = node.output if values.is_read(node.output[0]) else node.output[-1:]
    values.append_operator("TREES", [x], list(map(values.declare_tensor, names)), ensemble=ensemble)


def svm(values: Values, node: Node) -> None:
    """Read an SVMClassifier or SVMRegressor that `onnx.support_vectors` has normalised."""
    attrs = attributes(node)
    (_, features) = values.shape(node.input[0])
    # The end index of each class's vectors. A regressor counts as two classes, the second empty.
    ends = np.cumsum(attrs.get("vectors_per_class") or [attrs["n_supports"], 0], dtype=np.int32)
    vectors = np.array(attrs["support_vectors"], np.float32).reshape(ends[-1], -1)
    if vectors.shape[1] != features:
        raise Refusal(f"its vectors have {vectors.shape[1]} features, its input {features}")
    coefficients = np.array(attrs["coefficients"], np.float32).reshape(-1, len(vectors)).T
    kernel = attrs["kernel_type"].lower()
    if kernel == "linear":
        vectors = _collapse_linear_svm(vectors, coefficients, ends)
        coefficients = coefficients[:0]
    labels = attrs.get("classlabels_ints")
    # `prob_a` and `prob_b` define the sigmoids that turn scores into probabilities (Platt scaling).
    slopes = attrs.get("prob_a")
    # A classifier outputs labels and scores, and a regressor only scores.
    dtypes = (np.dtype(np.int64), FLOAT)[-len(node.output) :]
    results = list(map(Tensor, map(values.shape, node.output), dtypes))
    values.append_operator(
        "SVM",
        [values.get_operand(node.input[0], identity_order(2), None)],
        results,
        kernel=kernel,
        **dict(zip(("gamma", "offset", "degree"), attrs["kernel_params"], strict=True)),
        vectors=vectors,
        ends=ends,
        coefficients=coefficients,
        intercepts=np.array(attrs["rho"], np.float32),
        labels=np.array(labels, np.int64) if labels else None,
        sigmoids=np.array([slopes, attrs["prob_b"]], np.float32).T if slopes else None,
    )
    for name, x in zip(node.output, results, strict=True):
        values.put(name, x)


def _collapse_linear_svm(vectors: Array, coefficients: Array, ends: Array) -> Array:
    """Collapse the support vectors of a linear SVM into one weight vector per pair of classes.

    `vectors` has the shape (vectors, features), and is grouped by class; `ends` holds the end index
    of each group. The result has the shape (pairs, features).
    """
    parts = map(slice, (0, *ends), ends)
    sums = [coefficients[part].T.astype(np.float64) @ vectors[part] for part in parts]
    pairs = combinations(range(len(ends)), 2)
    # This is libsvm's one-against-one layout. The vectors of a class have a column of coefficients
    # for each other class, so for i < j, class j is column j - 1 of class i.
    return np.array([sums[i][j - 1] + sums[j][i] for i, j in pairs], np.float32)


def read_sub_or_distances(values: Values, node: Node) -> None:
    """Read Sub. If it starts a distance computation, read that as one DISTANCES operator."""
    if values.for_tflite or not _try_add_distances(values, node):
        make_operator_reader("SUB")(values, node)


def _try_add_distances(values: Values, node: Node) -> bool:
    """Add a DISTANCES operator if `node` starts a sum of |x − point|ᵖ; return whether it does.

    x has the shape (rows, features), and the constant points (points, 1, features). As separate
    operators, these nodes would keep all points × rows × features differences in RAM.
    """
    points = values.rewriter.constant(node.input[1])
    shape = values.shape(node.input[0])
    if points is None or len(shape) != 2 or points.shape[1:] != (1, shape[1]):
        return False
    # Follow the nodes Sub, [Abs, [Pow,]] ReduceSum or ReduceSumSquare, and collect the exponent p.
    last = values.only_reader(node.output[0])
    power = 1.0
    has_abs = False
    if last is not None and last.op_type == "Abs":
        last = values.only_reader(last.output[0])
        has_abs = True
    if has_abs and last is not None and last.op_type == "Pow":
        exponent = values.rewriter.constant(last.input[1])
        if exponent is None or exponent.size != 1:
            return False
        last = values.only_reader(last.output[0])
        power = float(exponent.item())
    if last is not None and last.op_type == "ReduceSumSquare":
        power *= 2
    elif last is None or last.op_type != "ReduceSum" or not has_abs:
        return False
    axes = values.rewriter.constant(input_at(last, 1))
    reduced_axes = attributes(last).get("axes") if axes is None else axes.tolist()
    result = (len(points), shape[0])
    if reduced_axes != [-1] or values.shape(last.output[0]) != result or points.dtype != FLOAT:
        return False
    inputs = values.get_operand(node.input[0], identity_order(2), None), constant(points[:, 0])
    distances = values.add("DISTANCES", *inputs, shape=result, affine=None, power=power)
    values.put(last.output[0], distances)
    return True
