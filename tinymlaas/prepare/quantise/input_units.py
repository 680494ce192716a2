"""Infers the units and offsets of a layer's inputs from its weights and bias alone.

Converters fold ``(x - mean) / deviation`` into the first layer. An input with a large unit then has
small weights, and the bias cancels its mean. So the inputs are taken to matter about equally, and
the layer's results to lie near zero.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.layer_biases import BiasedLayer

# The smallest size of an input's weights, as a share of the largest. Below it, an input is dead.
MIN_FACTOR = 2.0**-40
_BALANCING_ROUNDS = 4
# Training leaves a bias before an activation with a smaller RMS than this. A larger bias probably
# cancels offsets of the inputs.
_MAX_ORDINARY_BIAS = 2.0
# The most offsets that `_guess_spreads` lets stand out from the others.
_MAX_LONE_OFFSETS = 16
_MAX_SOLVED_ROWS = 1024
# The accepted probability that `weights_reveal_input_units` mistakes randomly small weights for a
# large unit.
_FALSE_ALARM_PROBABILITY = 0.01
# The size of the largest among normally distributed weights, in standard deviations.
_PEAK_DEVIATIONS = 3
# Without an activation, the bias may be a regression's intercept. Offsets are then inferred only if
# they leave less than this share of it unexplained.
_MAX_UNEXPLAINED = 0.05


@dataclass(frozen=True)
class Offsets:
    """The `likeliest` means of a layer's inputs, and `possible` others that suit its bias too."""

    likeliest: Array
    possible: Array


def measure_columns(rows: Array) -> Array:
    """Return the size of each input's weights, as a share of the largest size.

    `rows` are the weights as [output, input]. They are balanced first, so that the scale of a row
    does not matter.
    """
    squares = np.square(rows, dtype=np.float64)
    # Balancing normalises the mean squares of the columns and of the rows in turn.
    row_powers = np.ones((len(rows), 1))
    for _ in range(_BALANCING_ROUNDS):
        column_powers = _replace_zeros((squares / row_powers).mean(axis=0))
        row_powers = _replace_zeros((squares / column_powers).mean(axis=1, keepdims=True))
    sizes = np.sqrt((squares / row_powers).max(axis=0))
    return np.asarray((sizes / sizes.max()).clip(MIN_FACTOR), np.float32)


def weights_reveal_input_units(rows: Array, layer: BiasedLayer | None = None) -> bool:
    """Return whether small weights may mean large units. With few rows, some are so by chance."""
    if layer and rms(layer.bias) >= _MAX_ORDINARY_BIAS:
        return True
    sizes = measure_columns(rows)[rows.any(axis=0)]
    # All of a column's n random weights are below t deviations with a probability of at most t^n.
    # This solves columns * t^n = _FALSE_ALARM_PROBABILITY for t, as a share of the largest weight.
    by_chance = (_FALSE_ALARM_PROBABILITY / len(sizes)) ** (1 / len(rows)) / _PEAK_DEVIATIONS
    return bool(sizes.min() < by_chance)


def infer_deviations(rows: Array) -> Array:
    """Return deviations with which all inputs matter equally, and the results deviate by 1."""
    sizes = measure_columns(rows).astype(np.float64)
    deviations = (sizes > MIN_FACTOR) / sizes  # smaller weights are those of a dead channel
    return np.asarray(deviations * np.sqrt(len(rows)) / np.linalg.norm(rows * deviations))


def infer_offsets(layer: BiasedLayer, sample_means: Array | None = None) -> Offsets | None:
    """Return the means of the inputs that a layer's bias cancels; None if it cancels none.

    `sample_means` are refined, because the samples may not be typical.
    """
    if not np.isfinite(layer.bias).all() or rms(layer.bias) < _MAX_ORDINARY_BIAS:
        return None
    # The bias cancels the samples' means if these at least halve the results at zero.
    cancels = sample_means is not None and 2 * rms(layer.rows @ sample_means + layer.bias) < rms(
        layer.bias
    )
    if sample_means is not None and not (cancels and layer.is_activated):
        return Offsets(sample_means, sample_means) if cancels else None
    # Solve rows @ means + bias ≈ 0 for a correction to the known means, or to zeros.
    start = np.zeros(layer.rows.shape[1]) if sample_means is None else sample_means
    rows = layer.rows[:_MAX_SOLVED_ROWS].astype(np.float64)
    target = -(rows @ start + layer.bias[:_MAX_SOLVED_ROWS])
    deviations = infer_deviations(layer.rows)
    # The effect of each input's offset, and last that of one offset which all inputs share.
    effects = np.column_stack([rows * deviations, rows.sum(axis=1)])
    spreads, unexplained = _guess_spreads(effects, target)
    if not layer.is_activated and unexplained >= _MAX_UNEXPLAINED * target.std():
        return None
    effects *= spreads
    # Bayesian linear regression, in which the trained part of the bias is noise of deviation 1.
    left, singular_values, right = np.linalg.svd(effects, full_matrices=False)
    ridge_inverse = (right.T * (singular_values / (singular_values**2 + 1))) @ left.T
    prior_draw = np.random.RandomState(0).standard_normal(len(spreads))

    def to_means(solution: Array) -> Array:
        offsets = solution * spreads
        return np.asarray(start + offsets[:-1] * deviations + offsets[-1])

    # The first is the mean of the posterior distribution, and the second a draw from it.
    return Offsets(
        to_means(ridge_inverse @ target),
        to_means(prior_draw + ridge_inverse @ (target - effects @ prior_draw)),
    )


def _guess_spreads(effects: Array, target: Array) -> tuple[Array, float]:
    """Return how large each offset may be: a few may stand out, and the others share the rest.

    The few are found by orthogonal matching pursuit, and counted by an information criterion.
    The second result is the RMS of the rest.
    """
    row_count, columns = effects.shape
    lengths = _replace_zeros(np.linalg.norm(effects, axis=0))
    picked_columns: list[int] = []
    residuals = [target]
    for _ in range(min(row_count // 3, _MAX_LONE_OFFSETS)):
        picked_columns.append(int(np.argmax(np.abs(residuals[-1] @ effects) / lengths)))
        part = effects[:, picked_columns] / lengths[picked_columns]
        residuals.append(target - part @ np.linalg.lstsq(part, target, rcond=None)[0])
    # A score is n × log(1 + mean square of the residual), plus a penalty for each picked column.
    penalty = np.log(row_count * columns**2)
    scores = [
        row_count * np.log1p(rms(residual) ** 2) + n * penalty
        for n, residual in enumerate(residuals)
    ]
    outstanding_columns = picked_columns[: int(np.argmin(scores))]
    unexplained = rms(residuals[len(outstanding_columns)])
    spreads = np.append(np.full(columns - 1, unexplained), 0.0)
    spreads[outstanding_columns] = np.linalg.norm(target) / lengths[outstanding_columns]
    return spreads, unexplained


def _replace_zeros(values: Array) -> Array:
    return np.where(values > 0, values, 1.0)


def rms(values: Array) -> float:
    """Return the root of the mean square."""
    return float(np.sqrt(np.mean(np.square(values, dtype=np.float64))))
