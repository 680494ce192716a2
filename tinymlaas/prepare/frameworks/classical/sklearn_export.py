"""Exports scikit-learn's estimators and pipelines with skl2onnx, and with our own trees."""

from __future__ import annotations

import copy
import threading
from collections.abc import Iterator
from dataclasses import replace
from itertools import permutations
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.classical_libraries import is_model, require_libraries
from tinymlaas.models.onnx.tree_doubles import round_doubles
from tinymlaas.prepare.frameworks.classical import folding, tree_estimators
from tinymlaas.prepare.frameworks.classical.column_flow import list_branches
from tinymlaas.prepare.frameworks.classical.feature_maps import to_pca
from tinymlaas.prepare.frameworks.classical.formulas import is_users_transformer
from tinymlaas.prepare.frameworks.classical.sklearn_converters import use_own_converters
from tinymlaas.prepare.frameworks.classical.sparse_rows import mark_sparse_input
from tinymlaas.prepare.frameworks.classical.transformers import register_own_transformers
from tinymlaas.prepare.frameworks.classical.tree_model import OPSETS
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind, select_columns, unwrap

# in onnx.TensorProto
_INT64 = 7
_TEXT = 8
_CONVERTER_TABLES_LOCK = threading.Lock()  # skl2onnx keeps its converters in global tables

# skl2onnx 1.20 imports these only to list their converters, and scikit-learn 1.10 has removed them.
_REMOVED_ESTIMATORS = ("PassiveAggressiveClassifier", "PassiveAggressiveRegressor")


def import_skl2onnx() -> None:
    """Import skl2onnx, lending it empty classes for those that scikit-learn no longer has.

    Raises:
        UsageError: it is not installed.
    """
    require_libraries(["skl2onnx"])
    from sklearn import linear_model

    with _CONVERTER_TABLES_LOCK:
        lent = {
            name: type(name, (), {})
            for name in _REMOVED_ESTIMATORS
            if not hasattr(linear_model, name)
        }
        vars(linear_model).update(lent)
        try:
            import skl2onnx  # noqa: F401
        finally:
            for name in lent:
                delattr(linear_model, name)


def export_estimator(model: Any, features: int, *, raw_scores: bool = False) -> Any:
    """Return the ONNX model of an estimator for one row of float32 `features`.

    Classes that are text become their indices in ``classes_``. With `raw_scores`, a classifier
    gives its decisions in place of probabilities.

    Raises:
        UnsupportedModel: a step has no converter.
    """
    import_skl2onnx()
    from skl2onnx import convert_sklearn
    from skl2onnx.common.data_types import FloatTensorType

    model = copy.deepcopy(model)
    mark_sparse_input(model)
    model = _simplify(model)
    folding.fold_scalers(model)
    parts = list(walk_estimators(model))
    # Without options of its own, a LinearSVC in a pipeline gets one that its converter refuses.
    options = {id(part): {"nocl": False} for part in parts if type(part).__name__ == "LinearSVC"}
    if raw_scores and is_kind(svm := last_step(model), "BaseSVC"):
        # Given these, skl2onnx writes probabilities even if it is asked for raw scores.
        svm._probA = svm._probB = np.empty(0)
    elif raw_scores and hasattr(model, "predict_proba"):
        options[id(last_step(model))] = {"raw_scores": True}
    with _CONVERTER_TABLES_LOCK, use_own_converters(parts):
        register_own_transformers(parts)
        _reject_unknown_steps(model)
        proto = convert_sklearn(
            model,
            "model",
            [("x", FloatTensorType([1, features]))],
            target_opset=OPSETS,
            options=options,
        )
    _remove_dictionaries(proto.graph)
    _mend_linear_classifier(proto.graph, last_step(model))
    round_doubles(proto)  # some converters follow the type of the training data
    if isinstance(classes := getattr(model, "classes_", None), np.ndarray):
        _number_text_classes(proto.graph, classes)
    return proto


def walk_estimators(model: Any) -> Iterator[Any]:
    """Yield `model` and all estimators in it, but not the members of a forest."""
    # The parts of a CalibratedClassifierCV are no models, but hold some. They have `calibrators`.
    visited_ids = set[int]()
    pending = [model]
    while pending:
        candidate = pending.pop()
        if isinstance(candidate, list | tuple):
            pending += candidate
        elif isinstance(candidate, dict):
            pending += candidate.values()
        elif id(candidate) not in visited_ids and (
            is_model(candidate) or hasattr(candidate, "calibrators")
        ):
            visited_ids.add(id(candidate))
            yield candidate
            if not tree_estimators.is_tree_estimator(candidate):
                pending += vars(candidate).values()


def last_step(model: Any) -> Any:
    """Return the estimator that ends a pipeline, or else `model`."""
    return last_step(model.steps[-1][1]) if hasattr(model, "steps") else model


def _simplify(model: Any, *, is_last: bool = True) -> Any:
    """Return `model`, which may be changed, as steps that skl2onnx knows."""
    unwrapped = unwrap(model, is_last=is_last)
    if not unwrapped.steps:
        return "passthrough"
    steps = [
        (f"step{index}", _simplify_step(step, is_last=is_last and step is unwrapped.last))
        for index, (_, step) in enumerate(unwrapped.steps)
    ]
    return replace(unwrapped, steps=tuple(steps)).model


def _name_inputs(branch: Any, parent: Any, columns: list[int]) -> None:
    """Tell a user's transformer that begins a `branch` its columns; few of them record these."""
    for _, first in unwrap(branch, is_last=False).steps[:1]:
        if is_users_transformer(first) and hasattr(parent, "feature_names_in_"):
            first.feature_names_in_ = parent.feature_names_in_[columns]


def _simplify_step(step: Any, *, is_last: bool) -> Any:
    """Return an equivalent of `step` that skl2onnx converts correctly; `step` may be changed."""
    if is_kind(step, "FastICA") or (is_kind(step, "LinearDiscriminantAnalysis") and not is_last):
        return to_pca(step)
    if is_kind(step, "KBinsDiscretizer") and step.encode == "onehot":
        step.encode = "onehot-dense"
    if is_kind(step, "BaseLibSVM") and step.kernel == "linear":
        _sum_support_vectors(step)
    if is_kind(step, "SequentialFeatureSelector", "RFE"):
        step = select_columns(step.get_support(indices=True).tolist(), step.n_features_in_)
    if hasattr(step, "transformers_"):  # its columns may be given by name, mask or function
        branches = list(list_branches(step))
        for _, branch, input_columns in branches:
            _name_inputs(branch, step, input_columns)
        step.transformers_ = [
            (n, _simplify(part, is_last=False), columns) for n, part, columns in branches
        ]
    elif is_kind(step, "FeatureUnion"):
        parts = (
            (n, _simplify(part, is_last=False))
            for n, part in step.transformer_list
            if part != "drop"
        )
        all_columns = select_columns(range(step.n_features_in_), step.n_features_in_)
        step.transformer_list = [
            (n, all_columns if part == "passthrough" else part) for n, part in parts
        ]
    elif is_kind(step, "RUSBoostClassifier"):  # of imbalanced-learn, which only trains otherwise
        step.__class__ = type(step).__base__
    return step


def _sum_support_vectors(svm: Any) -> None:
    """Replace the support vectors of a linear SVM by their sum for each pair of classes.

    Their products with an input nearly cancel, so adding those in float32 loses several digits.
    In libsvm's layout each class gets a vector for each other class. That of the pair's first
    class holds the weights, and that of its second class is zero.
    """
    weights = svm.coef_.toarray() if hasattr(svm.coef_, "toarray") else svm.coef_
    class_count = len(svm.classes_) if is_kind(svm, "BaseSVC") else 2
    pairs = np.array(list(permutations(range(class_count), 2)))
    is_first = pairs[:, 0] < pairs[:, 1]
    svm.support_vectors_ = np.zeros((len(pairs), weights.shape[1]))
    svm.support_vectors_[is_first] = weights
    # onnxruntime moves the threshold of two classes if no coefficient is negative.
    svm.dual_coef_ = np.tile(np.eye(class_count - 1), class_count) * np.where(is_first, 1, -1)
    # scikit-learn keeps libsvm's own form too, which has the other sign for two classes.
    is_flipped = is_kind(svm, "BaseSVC") and class_count == 2
    svm._dual_coef_ = -svm.dual_coef_ if is_flipped else svm.dual_coef_
    svm.support_ = np.arange(len(pairs))
    svm._n_support = np.full(class_count, class_count - 1, np.int32)


def _reject_unknown_steps(model: Any) -> None:
    from skl2onnx._supported_operators import sklearn_operator_name_map

    inner = (*getattr(model, "steps", ()), *getattr(model, "transformers_", ()))
    for step in (named_step[1] for named_step in inner if is_model(named_step[1])):
        _reject_unknown_steps(step)
    if type(model) not in sklearn_operator_name_map:
        raise UnsupportedModel(
            f"skl2onnx has no converter for {type(model).__name__}: use another estimator, or "
            "register one with skl2onnx.update_registered_converter and pass the fitted object"
        )


def _mend_linear_classifier(graph: Any, model: Any) -> None:
    """Correct three mistakes of skl2onnx 1.20, if the last step `model` is affected."""
    kind = type(model).__name__
    # The last node of each operator type.
    last = {node.op_type: node for node in graph.node}
    if kind == "LinearDiscriminantAnalysis" and len(model.classes_) == 2:
        for attribute in last["LinearClassifier"].attribute:  # softmax would double the decision
            if attribute.name == "post_transform":
                attribute.s = b"LOGISTIC"
    elif kind == "SGDClassifier" and len(model.classes_) > 2:
        # The class follows from the decisions; large ones all have the probability 1.
        product = last["MatMul"].output[0]
        last["ArgMax"].input[0] = next(n.output[0] for n in graph.node if product in n.input)
    elif is_kind(model, "LogisticRegression") and len(model.classes_) > 2:
        _divide_sigmoids_by_softmax(graph, last["LinearClassifier"])


def _divide_sigmoids_by_softmax(graph: Any, classifier: Any) -> None:
    """Replace ``sigmoid(x) / sum(sigmoid(x))``, if the `classifier` has it, by an equal softmax.

    The quotient is only rounding noise if all decisions are far below zero, where each sigmoid is
    about 0. Its logarithm, ``-softplus(-x)``, stays exact there.
    """
    from onnx import helper

    link = next(x for x in classifier.attribute if x.name == "post_transform")
    if link.s != b"LOGISTIC":
        return
    link.s = b"NONE"
    value = classifier.output[1]
    position, quotient = next((i, node) for i, node in enumerate(graph.node) if value in node.input)
    for offset, operator in enumerate(("Neg", "Softplus", "Neg")):
        node = helper.make_node(operator, [value], [f"{value}_{operator}"])
        graph.node.insert(position + offset, node)
        value = node.output[0]
    quotient.CopyFrom(helper.make_node("Softmax", [value], quotient.output, quotient.name, axis=1))


def _remove_dictionaries(graph: Any) -> None:
    """Return a classifier's probabilities as a row, and not as a map from its classes."""
    for node in graph.node:
        if node.op_type == "ZipMap":
            node.op_type = "Identity"
            node.domain = ""
            del node.attribute[:]


def _number_text_classes(graph: Any, classes: Any) -> None:
    """Replace each text in the graph, which is one of the `classes`, by its index among them."""
    from onnx import helper, numpy_helper

    class_indices = {str(label).encode(): index for index, label in enumerate(classes)}
    tensors = [*graph.initializer, *(attr.t for node in graph.node for attr in node.attribute)]
    for tensor in (candidate for candidate in tensors if candidate.data_type == _TEXT):
        numbers = np.array([class_indices[text] for text in tensor.string_data], np.int64)
        tensor.CopyFrom(numpy_helper.from_array(numbers.reshape(tensor.dims), tensor.name))
    for node in graph.node:
        for attribute in node.attribute:
            if attribute.name == "classlabels_strings":
                name = "int64s" if node.op_type.startswith("Tree") else "ints"
                numbered = [class_indices[text] for text in attribute.strings]
                attribute.CopyFrom(helper.make_attribute(f"classlabels_{name}", numbered))
            elif (node.op_type, attribute.name, attribute.i) == ("Cast", "to", _TEXT):
                attribute.i = _INT64
