"""Writes scikit-learn's Gaussian mixtures and `EllipticEnvelope` as ONNX nodes.

skl2onnx 1.20 has no converter for the envelope, and subtracts a mixture's means after it has
multiplied, which in float32 loses readings that have an offset.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind


def is_mixture(model: Any) -> bool:
    """Return whether `model` is a Gaussian mixture, also a Bayesian one."""
    return is_kind(model, "GaussianMixture", "BayesianGaussianMixture")


def is_envelope(model: Any) -> bool:
    """Return whether `model` is scikit-learn's outlier detector `EllipticEnvelope`."""
    return is_kind(model, "EllipticEnvelope")


def write_mixture(nodes: Builder, model: Any, x: str) -> tuple[str, str, str]:
    """Add ONNX nodes that apply a Gaussian mixture to the row `x`.

    Returns the tensor names of ``predict``, ``predict_proba`` and ``score_samples``.
    """
    means = model.means_
    factors = model.precisions_cholesky_
    if model.covariance_type == "tied":
        factors = np.array([factors] * len(means))
    elif model.covariance_type == "spherical":
        factors = factors[:, None] * np.ones_like(means)
    # A component's weighted log density is its value at its own mean, minus half the squared
    # Mahalanobis distance. The components are summed by log-sum-exp, with the largest taken out.
    peaks = np.diagonal(model._estimate_weighted_log_prob(means))
    halved = nodes.add("Mul", _add_distances(nodes, x, means, factors), nodes.constant(-0.5))
    logs = nodes.add("Add", halved, nodes.constant(peaks))
    top = nodes.add("ReduceMax", logs, axes=[1])
    shares = nodes.add("Exp", nodes.add("Sub", logs, top))
    total = nodes.add("ReduceSum", shares, nodes.constant([1], np.int64))
    label = nodes.add("ArgMax", logs, axis=1, keepdims=1)  # 1 x 1, as in released modules
    return label, nodes.add("Div", shares, total), nodes.add("Add", nodes.add("Log", total), top)


def write_envelope(nodes: Builder, model: Any, x: str) -> tuple[str, str]:
    """Add ONNX nodes that apply an `EllipticEnvelope` to the row `x`.

    Returns the tensor names of ``predict`` (-1 for an outlier, else 1) and ``decision_function``.
    """
    precision = np.asarray(model.get_precision(), float)
    # Cholesky's factor does not exist if a column is constant or follows from others. So the square
    # root comes from the eigenvectors of the precision matrix, after scaling its diagonal to 1.
    units = np.sqrt(np.abs(np.diagonal(precision))).clip(1e-150)
    values, vectors = np.linalg.eigh(precision / np.outer(units, units))
    factor = units[:, None] * vectors * np.sqrt(values.clip(0))
    distance = _add_distances(nodes, x, model.location_[None], factor[None])
    decision = nodes.add("Sub", nodes.constant(-model.offset_), distance)
    inside = nodes.add("GreaterOrEqual", decision, nodes.constant(0.0))
    label = nodes.add("Where", inside, *(nodes.constant(number, np.int64) for number in (1, -1)))
    return nodes.add("Reshape", label, nodes.constant([1], np.int64)), decision


def _add_distances(nodes: Builder, x: str, means: Array, factors: Array) -> str:
    """Add nodes for the squared Mahalanobis distance of `x` from each of the `means`.

    `factors` are the square roots of the precision matrices, or only their diagonals.
    """
    # Subtract the float32 part of each mean first, and its small remainder after whitening.
    rounded = means.astype(np.float32)
    apart = nodes.add("Sub", x, nodes.constant(rounded))
    rest = means - rounded
    if factors.ndim == 2:
        whitened = nodes.add("Mul", apart, nodes.constant(factors))
        rest = rest * factors
    else:
        rows = nodes.add("Reshape", apart, nodes.constant([len(means), 1, -1], np.int64))
        whitened = nodes.add("MatMul", rows, nodes.constant(factors))
        rest = rest[:, None] @ factors
    whitened = nodes.add("Sub", whitened, nodes.constant(rest))
    squares = nodes.add("Mul", whitened, whitened)
    sums = nodes.add("ReduceSum", squares, nodes.constant([-1], np.int64), keepdims=0)
    return nodes.add("Reshape", sums, nodes.constant([1, -1], np.int64))
