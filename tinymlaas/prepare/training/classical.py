"""Fits scikit-learn's linear models and forests to a window's features, or to a table's rows.

A `design` is the architecture to fit, and the `pool` holds the training windows. The capacity is
the number of bytes that a module reserves for a forest's trees, if these can be replaced on the
device. `pool.values` are a regression's targets, and None for a classifier.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from onnx import TensorProto, helper
from sklearn.ensemble import ExtraTreesClassifier, ExtraTreesRegressor
from sklearn.exceptions import ConvergenceWarning
from sklearn.linear_model import LogisticRegression, RidgeCV

from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Graph, Tensor
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical.from_sklearn import read_trees
from tinymlaas.prepare.frameworks.classical.tree_model import OPSETS
from tinymlaas.prepare.training.model_files import (
    INPUT,
    PROBABILITIES,
    Fitted,
    Scaler,
    TrainedModelFile,
    add_dense,
    count_tree_bytes,
    write_graph,
)
from tinymlaas.prepare.training.request import Design, TrainingRequest
from tinymlaas.prepare.training.windows import WindowPool

_ABSENT_CLASS_LOGIT = -100.0  # the logit of a class that a fold lacks
# Each tree may have this many leaves for every tree in the forest.
_LEAVES_FACTOR = 4
_MIN_LEAVES = 2
# Each retry keeps at most this share of the leaves, so that a near miss takes few retries.
_MAX_KEPT_SHARE = 0.95
# The version of ONNX's file format, and the name of a regression's output.
_IR_VERSION = 8
_VALUE = "value"
# The ridge penalties among which cross-validation chooses.
_PENALTIES = np.geomspace(1e-3, 1e4, 15)
# For a table or a regression, each split considers at least this many columns.
_FEW_COLUMNS = 10


def fit_linear(design: Design, pool: WindowPool, rows: Array, effort: float) -> Fitted:
    """Fit a logistic regression to the `rows` of `pool`, or a ridge for a regression task.

    `effort` is not used.
    """
    if pool.values is not None:
        return _fit_ridge(pool.inputs(design), pool.values, rows)
    inputs = pool.inputs(design)
    labels = pool.labels[rows]
    scaler = Scaler.fit(inputs[rows])
    present_classes = np.unique(labels)
    x = scaler.apply(inputs).reshape(len(inputs), -1)
    weights = np.zeros((design.outputs, x.shape[1]))
    bias = np.full(design.outputs, _ABSENT_CLASS_LOGIT)
    bias[present_classes] = 0
    if len(present_classes) > 1:
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            model = LogisticRegression(C=0.5, class_weight="balanced").fit(x[rows], labels)
        # Of two classes, only the second has a logit.
        classes_with_logit = present_classes[-len(model.coef_) :]
        weights[classes_with_logit] = model.coef_
        bias[classes_with_logit] = model.intercept_

    def write() -> TrainedModelFile:
        graph = Graph([Tensor((1, *inputs.shape[1:]))])
        logits = add_dense(graph, graph.inputs[0], weights, bias)
        graph.outputs = [graph.add("SOFTMAX", logits, beta=1.0)]
        return write_graph(graph, scaler)

    return Fitted(lambda test_rows: x[test_rows] @ weights.T + bias, write)


def _fit_ridge(inputs: Array, values: Array, rows: Array) -> Fitted:
    """Fit a ridge regression from the `rows` of `inputs` to those of the targets `values`."""
    scaler = Scaler.fit(inputs[rows])
    x = scaler.apply(inputs).reshape(len(inputs), -1).astype(np.float64)
    model = RidgeCV(_PENALTIES).fit(x[rows], values[rows])

    def write() -> TrainedModelFile:
        graph = Graph([Tensor((1, *inputs.shape[1:]))])
        bias = np.array([model.intercept_])
        graph.outputs = [add_dense(graph, graph.inputs[0], model.coef_[None], bias)]
        return write_graph(graph, scaler, output=_VALUE)

    return Fitted(lambda test_rows: model.predict(x[test_rows])[:, None], write)


def fit_forest(design: Design, pool: WindowPool, rows: Array, request: TrainingRequest) -> Fitted:
    """Fit an extra-trees classifier or regressor of `design.size` trees to the `rows` of `pool`.

    The number of leaves is limited, to keep the module small. If the trees exceed the request's
    capacity, they are trained again with fewer leaves.
    """
    x = pool.inputs(design).reshape(len(pool.x), -1)
    # Of n features, each split considers 3√n, but at most 30%.
    feature_share = min(0.3, 3 / x.shape[1] ** 0.5)
    if design.features is None or pool.values is not None:
        feature_share = min(max(feature_share, _FEW_COLUMNS / x.shape[1]), 1.0)
    settings = {
        "max_leaf_nodes": max(_LEAVES_FACTOR * design.size, 2 * design.outputs),
        "max_features": feature_share,
        "random_state": pool.seed,
    }
    if pool.values is not None:
        model = ExtraTreesRegressor(design.size, **settings)
        write = _fit_within_capacity(model, x[rows], pool.values[rows], request)
        return Fitted(lambda test_rows: model.predict(x[test_rows])[:, None], write)
    model = ExtraTreesClassifier(design.size, class_weight="balanced", **settings)
    write = _fit_within_capacity(model, x[rows], pool.labels[rows], request)
    # A fold may lack a class, for which the model then has no column.
    to_all_classes = np.eye(design.outputs)[model.classes_]
    return Fitted(lambda test_rows: model.predict_proba(x[test_rows]) @ to_all_classes, write)


def _fit_within_capacity(
    model: Any, x: Array, y: Array, request: TrainingRequest
) -> Callable[[], TrainedModelFile]:
    """Fit the forest `model` in place; return a function that writes its file.

    If not even one split in each tree fits, the file has the full trees, so that the compiler's
    refusal names the capacity that they need.
    """
    model.fit(x, y)
    capacity = request.capacity
    if capacity is None:
        return partial(_write_forest, model)
    file = _write_forest(model)
    size = full_size = count_tree_bytes(file, request.target)
    leaves = int(max(tree.get_n_leaves() for tree in model.estimators_))
    while size > capacity and leaves > _MIN_LEAVES:
        leaves = max(int(leaves * min(capacity / size, _MAX_KEPT_SHARE)), _MIN_LEAVES)
        model.set_params(max_leaf_nodes=leaves).fit(x, y)
        size = count_tree_bytes(_write_forest(model), request.target)
    if size <= capacity < full_size:
        note = Code.SMALLER_TREES(leaves=leaves, capacity=capacity, size=full_size)
        file = replace(_write_forest(model), notes=(note,))
    return lambda: file


def _write_forest(model: Any) -> TrainedModelFile:
    """Return a fitted forest as an ONNX file, with each class's probability or else one value."""
    # "" is the domain of ONNX's standard operators. `nodes.kept` collects the nodes that are added.
    nodes = Builder(OPSETS[""])
    shape = (1, model.n_features_in_)
    classes = len(getattr(model, "classes_", ()))
    output = PROBABILITIES if classes else _VALUE
    votes = read_trees(model).write(nodes, INPUT)
    if classes == 2:  # the trees vote only for the second
        votes = nodes.add("Concat", nodes.add("Sub", nodes.constant(1.0), votes), votes, axis=1)
    nodes.add("Identity", votes, output=output)
    io_shapes = (INPUT, shape), (output, (1, classes or 1))
    input_infos, output_infos = (
        [helper.make_tensor_value_info(n, TensorProto.FLOAT, s)] for n, s in io_shapes
    )
    file = helper.make_model(
        helper.make_graph(nodes.kept, "forest", input_infos, output_infos),
        opset_imports=[helper.make_opsetid(*opset) for opset in OPSETS.items()],
        ir_version=_IR_VERSION,
    )
    return TrainedModelFile(file.SerializeToString(deterministic=True), shape, ModelFormat.ONNX)
