"""Writes the numeric transformers that skl2onnx lacks, or computes too coarsely, as ONNX nodes."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.nodes import Builder

_INT64 = 7  # in onnx.TensorProto
_SERIES_LIMIT = 0.1  # below it, exp(t) - 1 loses more in float32 than four terms of its series


def to_pca(step: Any) -> Any:
    """Return a PCA that transforms as the linear projection `step` does."""
    from sklearn.decomposition import PCA

    width = step.n_features_in_
    pca = PCA()
    centre = getattr(step, "xbar_", getattr(step, "mean_", np.zeros(width)))
    # The centre is mapped to 0, so a unit step from it along each input shows that input's weights.
    pca.components_ = step.transform(centre + np.eye(width)).T
    pca.mean_ = centre
    pca.n_features_in_ = width
    pca.n_components = pca.n_components_ = len(pca.components_)
    return pca


def add_powers(nodes: Builder, step: Any, x: str) -> str:
    """Add ONNX nodes that apply the PowerTransformer `step` to `x`; return the result's name.

    Readings are divided by their centre first: the power of one such as 1013 hPa overflows, or
    loses its variation, in float32.
    """
    powers = step.lambdas_
    is_box_cox = step.method == "box-cox"
    mean = np.zeros_like(powers)
    scale = np.ones_like(powers)
    if step.standardize:
        mean = step._scaler.mean_
        scale = step._scaler.scale_
    # Box-Cox is B(x) = (x**power - 1) / power. The centre c is the input with B(c) = mean, so that
    # c**power = 1 + growth. Then B(x) - mean = (1 + growth) * B(x / c).
    is_centred = (powers * mean > -1) & (is_box_cox | (mean > 0)) & (powers != 0)
    growth = np.where(is_centred, powers * mean, 0)
    centre = np.exp(np.log1p(growth) / np.where(is_centred, powers, 1))
    # Yeo-Johnson is B(1 + |x|), and for a negative x it is -B(1 + |x|) with the power 2 - power.
    positive = x if is_box_cox else nodes.add("Add", nodes.add("Abs", x), nodes.constant(1.0))
    for_positive = _add_box_cox(nodes, nodes.add("Div", positive, nodes.constant(centre)), powers)
    for_positive = nodes.add("Mul", for_positive, nodes.constant((1 + growth) / scale))
    for_positive = nodes.add(
        "Sub", for_positive, nodes.constant(np.where(is_centred, 0, mean / scale))
    )
    if is_box_cox:
        return for_positive
    for_negative = nodes.add("Add", _add_box_cox(nodes, positive, 2 - powers), nodes.constant(mean))
    for_negative = nodes.add("Div", for_negative, nodes.constant(-scale))
    return nodes.add("Where", nodes.add("Less", x, nodes.constant(0.0)), for_negative, for_positive)


def _add_box_cox(nodes: Builder, x: str, powers: Array) -> str:
    """Add nodes for (x**power - 1) / power, which is log(x) for the power 0."""
    logarithm = nodes.add("Log", x)
    unity = nodes.constant(1.0)
    exponent = nodes.add("Mul", logarithm, nodes.constant(powers))
    rise = nodes.add("Sub", nodes.add("Exp", exponent), unity)
    closed_form = nodes.add("Div", rise, nodes.constant(np.where(powers == 0, 1, powers)))
    # (exp(t) - 1) / t is about 1 + t/2 + t²/6 + t³/24.
    series = _add_polynomial(nodes, exponent, [nodes.constant(1 / n) for n in (24, 6, 2, 1)])
    is_near = nodes.add("Less", nodes.add("Abs", exponent), nodes.constant(_SERIES_LIMIT))
    return nodes.add("Where", is_near, nodes.add("Mul", series, logarithm), closed_form)


def _add_polynomial(nodes: Builder, x: str, coefficients: list[str]) -> str:
    """Add ONNX nodes for a polynomial of `x`, and return the result's name.

    `coefficients` are tensor names, beginning with that of the highest power.
    """
    total = coefficients[0]
    for coefficient in coefficients[1:]:
        total = nodes.add("Add", nodes.add("Mul", total, x), coefficient)
    return total


def add_splines(nodes: Builder, step: Any, column: int, x: str) -> str:
    """Add ONNX nodes for a SplineTransformer's features of `column`; return the result's name.

    `x` names the tensor with that column's value.
    """
    spline = step.bsplines_[column]
    degree = step.degree
    knots = spline.t[degree : len(spline.t) - degree]
    low, high = map(nodes.constant, knots[[0, -1]])
    spline_columns = slice(None if step.include_bias else -1)
    original_x = x
    if step.extrapolation == "periodic":
        period = nodes.constant(np.ptp(knots))
        turns = nodes.add("Floor", nodes.add("Div", nodes.add("Sub", x, low), period))
        x = nodes.add("Sub", x, nodes.add("Mul", turns, period))
    elif step.extrapolation != "continue":
        x = nodes.add("Clip", x, low, high)
    # Between two knots, each spline is a polynomial of the distance from the first.
    starts = np.unique(knots[knots < knots[-1]])
    # The index of the piece is the number of later starts that x has reached; type 1 is float.
    is_past = nodes.add("GreaterOrEqual", x, nodes.constant([*starts[1:], np.inf]))
    axis = nodes.constant([1], np.int64)
    piece = nodes.add("ReduceSum", nodes.add("Cast", is_past, to=1), axis, keepdims=0)
    piece = nodes.add("Cast", piece, to=_INT64)

    def look_up(table: Array) -> str:
        return nodes.add("Gather", nodes.constant(table), piece)

    # These are the Taylor coefficients at the start of each piece, the highest power first.
    tables = [
        spline(starts, n)[:, spline_columns] / math.factorial(n) for n in range(degree, -1, -1)
    ]
    distance = nodes.add("Sub", x, look_up(starts[:, None]))
    result = _add_polynomial(nodes, distance, [*map(look_up, tables)])
    if step.extrapolation == "linear" and degree:
        # Outside the knots, continue with the first derivative at the nearer end.
        first, last = map(nodes.constant, spline(knots[[0, -1]], 1)[:, spline_columns])
        slopes = nodes.add("Where", nodes.add("Less", original_x, low), first, last)
        result = nodes.add("Add", result, nodes.add("Mul", slopes, nodes.add("Sub", original_x, x)))
    return result
