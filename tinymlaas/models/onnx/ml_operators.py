"""Rewrites operators of classical machine learning (``ai.onnx.ml``) in ONNX's own operators.

These are the operators that skl2onnx makes from scikit-learn's models, except trees. Their
definitions are in onnx's Operators-ml.md and, where that is incomplete, in onnxruntime's
ml_common.h.

Each rewrite adds its nodes to a `Builder`, and returns False for a form that it cannot rewrite. In
a Cast, ``to=1`` is ONNX's code for float32.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.onnx.nodes import Builder, Writer

_AXES_ARE_INPUTS = 18
"""From this opset on ReduceMax and similar operators take their axes as an input."""
_WINITZKI = 0.147  # the constant of Winitzki's approximation of erfinv


def _scaler(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML Scaler as (x - offset) × scale."""
    x = nodes.add("Cast", node.input[0], to=1)
    moved = nodes.add("Sub", x, nodes.constant(attributes.get("offset", 0.0)))
    scale = nodes.constant(attributes.get("scale", 1.0))
    nodes.add("Mul", moved, scale, output=node.output[0])
    return True


def _normalizer(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML Normalizer: divide each row by its norm, unless that is zero."""
    x = nodes.add("Cast", node.input[0], to=1)
    last = nodes.constant([-1], np.int64)
    match attributes.get("norm", b"MAX"):
        case b"L1":
            norm = nodes.add("ReduceSum", nodes.add("Abs", x), last, keepdims=1)
        case b"L2":
            norm = nodes.add("Sqrt", nodes.add("ReduceSum", nodes.add("Mul", x, x), last))
        case _ if nodes.opset < _AXES_ARE_INPUTS:
            norm = nodes.add("ReduceMax", x, axes=[-1], keepdims=1)
        case _:
            norm = nodes.add("ReduceMax", x, last, keepdims=1)
    zero = nodes.add("Equal", norm, nodes.constant(0.0))
    divisor = nodes.add("Where", zero, nodes.constant(1.0), norm)
    nodes.add("Div", x, divisor, output=node.output[0])
    return True


def _linear_regressor(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML LinearRegressor as x × coefficients + intercepts."""
    if attributes.get("post_transform", b"NONE") != b"NONE":
        return False
    scores = _add_linear_scores(node, nodes, attributes, attributes.get("targets", 1))
    nodes.add("Identity", scores, output=node.output[0])
    return True


def _linear_classifier(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML LinearClassifier as a MatMul for scores and ArgMax for the class."""
    labels = attributes.get("classlabels_ints") or attributes.get("classlabels_strings") or []
    count = len(attributes["intercepts"]) if attributes.get("intercepts") else len(labels)
    if count != len(labels) or count < 2:
        return False  # one score for two classes: an obsolete form
    scores = _add_linear_scores(node, nodes, attributes, count)
    label, result = (*node.output, "", "")[:2]
    if label and "classlabels_ints" in attributes:  # an output of text was removed before
        predicted_class = nodes.add("ArgMax", scores, axis=1, keepdims=0)
        if labels != list(range(count)):
            predicted_class = nodes.add("Gather", nodes.constant(labels, np.int64), predicted_class)
        nodes.add("Identity", predicted_class, output=label)
    if result:
        transform = attributes.get("post_transform", b"NONE").decode()
        nodes.add("Identity", add_post_transform(nodes, scores, transform), output=result)
    return True


def _add_linear_scores(node: Any, nodes: Builder, attributes: dict[str, Any], rows: int) -> str:
    """Add nodes for x × coefficients + intercepts, which give `rows` scores for each sample."""
    weights = np.array(attributes["coefficients"], np.float32).reshape(rows, -1).T
    x = nodes.add("Cast", node.input[0], to=1)
    product = nodes.add("MatMul", x, nodes.constant(weights))
    if not attributes.get("intercepts"):
        return product
    return nodes.add("Add", product, nodes.constant(attributes["intercepts"]))


def _imputer(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML Imputer: replace missing values by each column's fill value."""
    x = node.input[0]
    is_float = bool(attributes.get("imputed_value_floats"))
    kind, dtype = ("float", np.float32) if is_float else ("int64", np.int64)
    missing_value = attributes.get(f"replaced_value_{kind}", 0)
    missing = (
        nodes.add("IsNaN", x)
        if np.isnan(missing_value)
        else nodes.add("Equal", x, nodes.constant(missing_value, dtype))
    )
    values = nodes.constant(attributes[f"imputed_value_{kind}s"], dtype)
    nodes.add("Where", missing, values, x, output=node.output[0])
    return True


def _array_feature_extractor(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Rewrite the ONNX-ML ArrayFeatureExtractor as a Gather of columns; a vector gives a row."""
    column_indices = nodes.add("Reshape", node.input[1], nodes.constant([-1], np.int64))
    columns = nodes.add("Gather", node.input[0], column_indices, axis=-1)
    nodes.add("Expand", columns, nodes.constant([1, 1], np.int64), output=node.output[0])
    return True


def add_post_transform(nodes: Builder, scores: str, transform: str) -> str:
    """Add the ONNX nodes of a post transform, such as SOFTMAX, to float32 `scores`."""
    if transform == "SOFTMAX":
        return nodes.add("Softmax", scores, axis=-1)
    if transform == "SOFTMAX_ZERO":
        return _softmax_of_nonzero(nodes, scores)
    if transform == "PROBIT":
        return _probit(nodes, scores)
    return nodes.add({"NONE": "Identity", "LOGISTIC": "Sigmoid"}[transform], scores)


def _softmax_of_nonzero(nodes: Builder, scores: str) -> str:
    """Return a softmax in which scores of 0 stay 0, and take no share."""
    is_nonzero = nodes.add("Greater", nodes.add("Abs", scores), nodes.constant(1e-7))
    shares = nodes.add(
        "Where", is_nonzero, nodes.add("Softmax", scores, axis=-1), nodes.constant(0.0)
    )
    return nodes.add("Div", shares, nodes.add("ReduceSum", shares, nodes.constant([-1], np.int64)))


def _probit(nodes: Builder, scores: str) -> str:
    """Return √2 × erfinv(2 × scores − 1), by Winitzki's approximation, which onnxruntime uses."""
    add = nodes.add
    number = nodes.constant
    x = add("Sub", add("Mul", scores, number(2.0)), number(1.0))
    # With L = ln(1 − x²), a = `_WINITZKI` and v = 2 / (π a) + L / 2:
    # erfinv(x) ≈ sign(x) × √(√(v² − L / a) − v).
    log = add("Log", add("Mul", add("Sub", number(1.0), x), add("Add", x, number(1.0))))
    v = add("Add", add("Mul", log, number(0.5)), number(2 / (np.pi * _WINITZKI)))
    root = add("Sqrt", add("Sub", add("Mul", v, v), add("Mul", log, number(1 / _WINITZKI))))
    factor = add("Where", add("Less", x, number(0.0)), number(-np.sqrt(2)), number(np.sqrt(2)))
    return add("Mul", add("Sqrt", add("Sub", root, v)), factor)


WRITERS: dict[str, Writer] = {
    "Imputer": _imputer,
    "Scaler": _scaler,
    "Normalizer": _normalizer,
    "LinearRegressor": _linear_regressor,
    "LinearClassifier": _linear_classifier,
    "ArrayFeatureExtractor": _array_feature_extractor,
}
