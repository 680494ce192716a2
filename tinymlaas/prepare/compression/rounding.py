"""Rounds weights to few values, and moves each error to the weights that are not yet rounded.

The feedback runs along a layer's inputs as in GPTQ (Frantar et al., 2022), and along its outputs as
in YAQA (Tseng et al., 2025). A layer's coarseness is its *level*: the step over the RMS weight.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression import curvature, weighted
from tinymlaas.prepare.compression.network import Node
from tinymlaas.prepare.compression.repair import Rounder
from tinymlaas.prepare.quantise.error_feedback import error_feedback_factors, round_by_columns

_MAX_INT8_WEIGHT = 127
# The largest weight is at most this many steps, which leaves room for feedback to enlarge it.
_MAX_STEPS_BEFORE_FEEDBACK = 124
_DAMPING = 0.1  # of the curvature over outputs, which is an estimate
# Rounding errors are passed on within blocks of at most this many output channels.
_BLOCK_ROWS = 64
_TINY = 1e-12


@dataclass(frozen=True)
class QuantisationGrid:
    """The quantisation step sizes available to one layer's weights.

    `unit` is each channel's step at level 1, bounded by `least` and `most`. `matters` is the
    sensitivity of the network's outputs to errors in the layer's channels.
    """

    unit: Array
    least: Array
    most: float
    matters: Array

    @classmethod
    def from_node(cls, node: Node, matters: Array | None, max_step: float) -> QuantisationGrid:
        """Return the weight quantisation grid of `node`, given its channels' sensitivity `matters`.

        All channels share one code. Then the step that trades error against bits best is the
        geometric mean of a channel's size and of the error that it can bear.
        """
        rows = weighted.weights_as_matrix(node).reshape(len(node.bias_array), -1).astype(np.float64)
        matters = np.ones(len(rows)) if matters is None or not matters.any() else matters
        # `matters` is the Fisher information over the output channels: a matrix, or its diagonal.
        sensitivities = curvature.diagonal(matters)
        size = np.sqrt(np.mean(rows**2, axis=1))
        size = np.maximum(size, 1e-3 * size.mean() + _TINY)
        # A channel that no sample has used may matter for others.
        importance = sensitivities * size**2
        # The bearable error is 1 / sqrt(sensitivity). Its geometric mean with the size is
        # size / importance^(1/4). The next line normalises so that level 1 is the RMS weight.
        unit = size / np.maximum(importance / (importance.mean() or 1), 0.02) ** 0.25
        unit *= np.sqrt(np.mean((size / unit) ** 2))
        return cls(
            unit,
            np.maximum(np.abs(rows).max(axis=1), size) / _MAX_STEPS_BEFORE_FEEDBACK,
            max_step,
            matters,
        )

    def step_sizes(self, level: float) -> Array:
        """Return each channel's weight quantisation step at coarseness `level`; 0 is full int8."""
        return np.asarray(np.maximum(np.minimum(self.unit * level, self.most), self.least), FLOAT)

    def make_rounder(self, level: float) -> tuple[Array, Rounder]:
        """Return the weight steps at `level`, and a function that rounds to them with error
        feedback.
        """
        steps = self.step_sizes(level)
        return steps, partial(_round_with_feedback, steps, self.matters)


def int8_weights(node: Node) -> Array:
    """Return the int8 weights of a rounded node."""
    assert node.steps is not None  # noqa: S101 - for the type checker
    return np.asarray(
        np.rint(node.weight_array / weighted.broadcast_outputs(node, node.steps)), np.int8
    )


def huffman_bits(values: Array) -> float:
    """Estimate the mean number of bits per value when int8 `values` are Huffman-coded."""
    counts = np.bincount(values.ravel().view(np.uint8))
    shares = counts[counts > 0] / values.size
    entropy = float(-(shares * np.log2(shares)).sum())
    # No code word is shorter than a bit, which wastes most where one value is common.
    largest_share = float(shares.max())
    # The estimate is the entropy plus 0.04 bits of overhead, or else a floor of at least one bit.
    return max(entropy + 0.04, 1.0 + (1.7 * (1 - largest_share) if largest_share > 0.4 else 0))


def _round_with_feedback(steps: Array, matters: Array, weights: Array, covariance: Array) -> Array:
    """Round `weights`, of shape (groups, outputs, inputs), to multiples of each output's step.

    Errors are passed along the inputs by their `covariance`. If the sensitivity `matters` is a full
    matrix, they are also passed across the outputs.
    """
    groups, count, _ = weights.shape
    scale = steps.astype(np.float64).reshape(groups, count, 1)
    # `columns` is the order of rounding. The factors say how much of one column's error is passed
    # to each later one.
    columns, input_factors = error_feedback_factors(covariance)
    scaled = (weights / scale)[:, :, columns].astype(FLOAT)
    if matters.ndim == 1:
        scaled = round_by_columns(scaled, input_factors)
    else:
        moments = matters * np.outer(scale, scale)
        moments += np.diag(_DAMPING * (np.diag(moments) + np.diag(moments).mean()) + _TINY**2)
        for block in np.array_split(np.arange(count), -(-count // _BLOCK_ROWS)):
            rows, output_factors = error_feedback_factors(moments[np.ix_(block, block)][None])
            scaled[0, block[rows]] = _by_diagonals(
                scaled[0, block[rows]], output_factors[0], input_factors[0]
            )
    return np.asarray(scaled[:, :, np.argsort(columns)] * scale)


def _round_to_int8_range(values: Array) -> Array:
    return np.asarray(np.rint(values).clip(-_MAX_INT8_WEIGHT, _MAX_INT8_WEIGHT))


def _by_diagonals(weights: Array, across: Array, input_factors: Array) -> Array:
    """Round each weight after those above it and to its left: an antidiagonal at a time."""
    # `weights` is (outputs, inputs), in units of steps. `across` holds the feedback factors between
    # outputs, and `input_factors` those between inputs.
    height, width = weights.shape
    corrected_weights = weights.copy()
    rounded_weights = np.empty_like(weights)
    for diagonal in range(height + width - 1):
        rows = np.arange(max(diagonal - width + 1, 0), min(diagonal + 1, height))
        columns = diagonal - rows
        rounded_weights[rows, columns] = integers = _round_to_int8_range(
            corrected_weights[rows, columns]
        )
        errors = weights[rows, columns] - integers
        first = columns[-1]
        corrected_weights[:, first:] += (across[rows].T * errors) @ input_factors[columns, first:]
    return rounded_weights
