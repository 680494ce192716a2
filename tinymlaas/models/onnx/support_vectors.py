"""Validates ONNX support vector machines, and normalises them to the form our kernel reads.

They stay operators of ``ai.onnx.ml``: their probabilities come from an iteration with no fixed
end. What onnx's Operators-ml.md leaves open is as in onnxruntime's svmclassifier.cc.

``rho`` has an intercept for each pair of classes. ``prob_a`` and ``prob_b`` are the parameters of
the sigmoids that turn scores into probabilities. In a Cast, ``to=1`` is ONNX's code for float32.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.onnx.nodes import Builder, Writer

_ML = "ai.onnx.ml"
_KERNELS = (b"LINEAR", b"POLY", b"RBF", b"SIGMOID")


def _shared_fields(attributes: dict[str, Any], vectors: int, classes: int) -> dict[str, Any] | None:
    """Return the attributes shared by SVM classifiers and regressors; None if unsupported."""
    kernel = attributes.get("kernel_type", b"LINEAR")
    if kernel not in _KERNELS or attributes.get("post_transform", b"NONE") != b"NONE":
        return None
    weights = {name: attributes[name] for name in ("coefficients", "rho", "support_vectors")}
    # These only check the sizes: each raises ValueError for a wrong one.
    np.reshape(weights["support_vectors"], (vectors, -1))
    np.reshape(weights["coefficients"], (classes - 1, vectors))
    np.reshape(weights["rho"], classes * (classes - 1) // 2)
    parameters = np.reshape(attributes.get("kernel_params") or [0.0] * 3, 3).tolist()
    return weights | {"kernel_type": kernel, "kernel_params": parameters, "domain": _ML}


def _normalise_classifier(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Normalise an ONNX SVMClassifier, replacing string class labels by indices."""
    from onnx import helper

    counts = attributes.get("vectors_per_class") or []
    if len(counts) < 2 or min(counts) < 0:
        return False
    if (svm_attributes := _shared_fields(attributes, sum(counts), len(counts))) is None:
        return False
    labels = attributes.get("classlabels_ints") or range(len(attributes["classlabels_strings"]))
    svm_attributes |= {
        "classlabels_ints": np.reshape(labels, len(counts)).tolist(),
        "vectors_per_class": counts,
    }
    for name in ("prob_a", "prob_b") if attributes.get("prob_a") else ():
        svm_attributes[name] = np.reshape(attributes[name], len(svm_attributes["rho"])).tolist()
    x = nodes.add("Cast", node.input[0], to=1)
    outputs = [name or f"{x}_{n}" for n, name in enumerate([*node.output, ""][:2])]
    nodes.append(helper.make_node("SVMClassifier", [x], outputs, node.name, **svm_attributes))
    return True


def _normalise_regressor(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """Normalise an ONNX SVMRegressor. A one-class SVM gives 1 if positive, otherwise −1."""
    count = attributes.get("n_supports", 0)
    if count < 1:  # then the coefficients are a hyperplane
        plane = {"support_vectors": attributes["coefficients"], "coefficients": [1.0]}
        attributes = attributes | plane | {"kernel_type": b"LINEAR"}
        count = 1
    if (svm_attributes := _shared_fields(attributes, count, 2)) is None:
        return False
    y = nodes.add(
        "SVMRegressor", nodes.add("Cast", node.input[0], to=1), n_supports=count, **svm_attributes
    )
    if attributes.get("one_class"):
        inside = nodes.add("Greater", y, nodes.constant(0.0))
        y = nodes.add("Where", inside, nodes.constant(1.0), nodes.constant(-1.0))
    nodes.add("Identity", y, output=node.output[0])
    return True


def shape_inference_stand_in(node: Any) -> Any:
    """Return a substitute for an SVM node, with equal output shapes that onnx can infer."""
    from onnx import helper

    sizes = {
        attribute.name: len(attribute.ints) + len(attribute.floats) for attribute in node.attribute
    }
    classes = sizes.get("vectors_per_class", 1)
    # With more than two classes and no probabilities, there is a score for each pair of classes.
    columns = classes if sizes.get("prob_a") or classes <= 2 else sizes.get("rho", 1)
    # LinearClassifier has a class output first, which a regressor lacks.
    outputs = [f"{node.output[0]} class", *node.output][-2:]
    rows = {
        "classlabels_ints": range(columns),
        "intercepts": [0.0] * columns,
        "coefficients": [0.0],
    }
    return helper.make_node("LinearClassifier", node.input, outputs, node.name, domain=_ML, **rows)


def count_parameters(node: Any) -> int:
    """Return the number of float parameters of an ONNX SVM node; 0 for any other node."""
    return (
        sum(len(attribute.floats) for attribute in node.attribute) if node.op_type in WRITERS else 0
    )


WRITERS: dict[str, Writer] = {
    "SVMClassifier": _normalise_classifier,
    "SVMRegressor": _normalise_regressor,
}
