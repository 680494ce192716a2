"""Fits a ridge classifier to how often random filters fire, which needs very few samples.

The method is that of MiniROCKET (Dempster, Schmidt and Webb, 2021), changed for a microcontroller:
a saturating ReLU and an average stand for its count of positive values, coarse scales work on a
shortened signal, and the filters that help least are pruned. A third of the filters are whitened
patches of the data, and each part of the window has a count of its own. As in MultiROCKET (Tan et
al., 2022), half of the filters of a large model see the differences of successive steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Any

import numpy as np
from scipy.linalg import cho_factor, cho_solve

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor, constant
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, SAME, VALID
from tinymlaas.prepare.compression.operators import softmax
from tinymlaas.prepare.training.model_files import (
    Fitted,
    Scaler,
    TrainedModelFile,
    add_dense,
    complete_graph,
    run_graph,
    write_graph,
)
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.windows import WindowPool, balance_weights

MAX_FILTERS = 3072
_SCALES = 8  # the most time scales, each with its own bank of filters
_PARTS = 4  # the successive parts of a window in which firing is counted separately
_FEW_FILTERS = 64  # a model with no more is a small one
# The positions in a window at which a filter is applied, in a small model and in others.
_FEW_POSITIONS = 128
_MAX_POSITIONS = 768
# One filter in three is a patch of the data.
_FILTERS_PER_PATCH = 3
# A signal is downsampled only as far as this dilation remains.
_MIN_DILATION = 4
_MAX_MIXED = 9  # channels that a filter reads
_CEILING = 6.0  # of RELU6
# A filter's output rises by this much over its median distance from its threshold. RELU6 then makes
# it nearly a step.
_SLOPE = 32.0
# Filters and thresholds are drawn from so many windows, and so many patches of them.
_MAX_SAMPLED_WINDOWS = 48
_MAX_PATCHES = 2000
# The weights to try in `_mix_parts`, and the penalties to try for the ridge regression.
_PART_WEIGHTS = (0.15, 0.7)
_PENALTIES = (0.0003, 0.003, 0.03, 0.3, 3.0)
_MAX_TUNING_WINDOWS = 800
_LOGIT_SCALES = np.geomspace(1, 32, 11)


@dataclass(frozen=True)
class _Bank:
    """A bank of convolution filters for one time scale, as [count, taps, 1, channels].

    The signal is first downsampled by averaging `shortening` steps. With `differences`, the filters
    see the change from each step to the next.
    """

    differences: bool
    shortening: int
    dilation: int
    stride: int
    weights: Array
    bias: Array

    def keep(self, rows: Array) -> _Bank:
        return replace(self, weights=self.weights[rows], bias=self.bias[rows])


def add_average(graph: Graph, x: Tensor, length: int, name: str = "AVERAGE_POOL_2D") -> Tensor:
    """Add a pooling layer to `graph` that shortens `x` [1, steps, 1, channels] `length` times."""
    if length == 1:
        return x
    options = {"filter_height": length, "filter_width": 1, "stride_h": length, "stride_w": 1}
    shape = 1, -(-x.shape[1] // length), 1, x.shape[3]
    return graph.add(name, x, shape=shape, padding=SAME, **options)


def _add_convolution(graph: Graph, bank: _Bank, activation: str) -> Tensor:
    """Add the layers that apply a `bank` to the graph's input; return its filters' outputs."""
    _, steps, channels = graph.inputs[0].shape
    x = graph.reshape(graph.inputs[0], (1, steps, 1, channels))
    options: dict[str, Any] = {"padding": VALID, "stride_h": 1, "stride_w": 1}
    options |= {"dilation_h_factor": 1, "dilation_w_factor": 1}
    if bank.differences:
        # A filter with the taps -1 and 1 for each channel takes the differences.
        pairs = np.stack([-np.eye(channels), np.eye(channels)], axis=1)[:, :, None]
        operands = x, constant(pairs), constant(np.zeros(channels))
        x = graph.add("CONV_2D", *operands, shape=(1, steps - 1, 1, channels), **options)
    x = add_average(graph, x, bank.shortening)
    options |= {"padding": SAME, "stride_h": bank.stride, "dilation_h_factor": bank.dilation}
    options[FUSED] = ACTIVATION.get(activation, 0)
    shape = 1, -(-x.shape[1] // bank.stride), 1, len(bank.bias)
    operands = x, constant(bank.weights), constant(bank.bias)
    return graph.add("CONV_2D", *operands, shape=shape, **options)


def _build_counts(banks: Sequence[_Bank], shape: tuple[int, ...]) -> tuple[Graph, Array]:
    """Build the graph that measures how often each filter fires in each part of a window.

    Also returns, for each output, the index of its filter.
    """
    graph = Graph([Tensor((1, *shape))])
    counts = []
    owners = []
    for bank_index, bank in enumerate(banks):
        fired = _add_convolution(graph, bank, "RELU6")
        parts = add_average(graph, fired, -(-fired.shape[1] // _PARTS))
        counts.append(graph.reshape(parts, (1, parts.shape[1] * len(bank.bias))))
        owners.append(
            np.tile(np.arange(len(bank.bias)), parts.shape[1]) + bank_index * len(bank.bias)
        )
    row = 1, sum(map(len, owners))
    several = len(counts) > 1
    graph.outputs = [graph.add("CONCATENATION", *counts, shape=row, axis=1)] if several else counts
    return graph, np.concatenate(owners)


def _draw_banks(x: Array, few: bool, random: np.random.Generator) -> list[_Bank]:
    """Return a bank of random filters for each time scale, from a few steps to the whole window.

    The typical inputs `x` set their thresholds. `few` is for small models: filters are applied at
    fewer positions, and not to the differences between steps.
    """
    _, steps, channels = x.shape
    # Filters are shorter if the signal has many channels or few steps.
    taps = 9 if channels <= _MAX_MIXED and steps >= 16 else 5 if channels <= 16 else 3
    # A spacing is the steps between two taps. The largest makes a filter span the whole window.
    spacings = np.unique(np.geomspace(1, max((steps - 1) / (taps - 1), 1), _SCALES).astype(int))
    positions, difference_options = (
        (_FEW_POSITIONS, [False]) if few else (_MAX_POSITIONS, [False, True])
    )
    banks = []
    for spacing, differences in product(spacings.tolist(), difference_options):
        shortening = max(spacing // _MIN_DILATION, 1)
        dilation = spacing // shortening
        stride = -(-steps // shortening // positions)
        stride += stride > 1 and stride % 2 == 0  # an even one would miss half of a period of two
        # Filters that each copy one value give the patches, with the padding of the real layer.
        copies = np.eye(taps * channels).reshape(-1, taps, 1, channels)
        bank = _Bank(differences, shortening, dilation, stride, copies, np.zeros(len(copies)))
        graph = Graph([Tensor((1, steps, channels))])
        graph.outputs = [_add_convolution(graph, bank, "NONE")]
        patches = run_graph(graph, x).reshape(-1, taps, channels)
        weights = _draw_weights(patches, MAX_FILTERS // 2 // len(spacings), random)
        patches = patches[random.permutation(len(patches))[:_MAX_PATCHES]]
        # A filter's threshold is its response to one random patch.
        responses = patches.reshape(len(patches), -1) @ weights.reshape(len(weights), -1).T
        thresholds = responses[
            random.integers(len(responses), size=len(weights)), range(len(weights))
        ]
        # The floor under the distance limits the slope of a filter that hardly varies.
        distances = np.median(np.abs(responses - thresholds), axis=0)
        slopes = _SLOPE / np.maximum(distances, 0.02 * responses.std(axis=0) + 1)
        weights = weights[:, :, None] * slopes[:, None, None, None]
        # At its threshold, a filter's output is in the middle of RELU6's range.
        banks.append(replace(bank, weights=weights, bias=_CEILING / 2 - thresholds * slopes))
    return banks


def _draw_weights(patches: Array, count: int, random: np.random.Generator) -> Array:
    """Return random filters [count, taps, channels] of whole numbers, which int8 holds exactly.

    A third are whitened `patches` of the signal, and the others are random patterns.
    """
    _, taps, channels = patches.shape
    rows = patches.reshape(len(patches), -1).astype(np.float64)
    patch_count = count // _FILTERS_PER_PATCH
    variances, axes = np.linalg.eigh(rows.T @ rows / len(rows))
    # ZCA whitening. The added terms keep directions without variance from being blown up.
    whitening = axes / np.sqrt(np.maximum(variances, 0) + 1e-3 * variances.mean() + 1e-12) @ axes.T
    patch_filters = (rows[random.integers(len(rows), size=patch_count)] @ whitening).reshape(
        patch_count, taps, channels
    )
    # The argsort of random numbers is a random permutation, so this sets a third of the taps.
    patterns = np.where(
        random.random((count - patch_count, taps, 1)).argsort(axis=1) < taps // 3, 1.0, 0
    )
    patterns = patterns * random.choice([-1, 1], (count - patch_count, 1, channels))
    weights = np.concatenate(
        [patch_filters + 1e-3 * random.standard_normal(patch_filters.shape), patterns]
    )
    # Most filters ignore the signal's level; a few must see it, as it shows a sensor's attitude.
    weights -= weights.mean(axis=1, keepdims=True) * (random.random((count, 1, 1)) > 1 / 8)
    # Each filter reads a random subset of the channels, more often a small one.
    channels_read = 2 ** random.uniform(0, np.log2(min(channels, _MAX_MIXED) + 1), (count, 1, 1))
    weights *= random.random((count, 1, channels)).argsort(axis=2) < channels_read.astype(int)
    weights *= 127 / np.abs(weights).max(axis=(1, 2), keepdims=True)
    # Rounding the running sum keeps a sum of zero.
    return np.asarray(np.diff(np.floor(weights.cumsum(axis=1) + 0.501), axis=1, prepend=0), FLOAT)


class _Features:
    """The firing rates of all filters on the training windows, scaled for ridge regression.

    `rows` is [windows, columns], with a column for each filter and each part of the window.
    `owners` has each column's filter. The columns are centred by `mean`, scaled by `factor`, and
    blended by `_mix_parts`. Cross-validation chooses `penalty`, `part_weight`, and `sharpness`,
    which scales the ridge's outputs to logits.
    """

    def __init__(self, design: Design, few: bool, pool: WindowPool) -> None:
        """Draw the filters, run them on `pool`, and tune the ridge; `few` is for a small model."""
        inputs = pool.inputs(design)
        random = np.random.default_rng(pool.seed)
        self.scaler = Scaler.fit(inputs)
        sampled = inputs[random.permutation(len(inputs))[:_MAX_SAMPLED_WINDOWS]]
        self.banks = _draw_banks(self.scaler.apply(sampled, int8=design.int8), few, random)
        graph, self.owners = _build_counts(self.banks, inputs.shape[1:])
        # Steep filters are sensitive to rounding, so the ridge is fitted to their quantised
        # outputs.
        graph = complete_graph(graph, self.scaler, sampled if design.int8 else None)
        self.rows = run_graph(graph, inputs)
        self.mean = self.rows.mean(axis=0)
        self.rows -= self.mean
        # All columns of a filter share one scale. The added terms damp filters that hardly vary.
        spread = np.sqrt(np.einsum("ij,ij->j", self.rows, self.rows) / len(inputs))
        spread = np.sqrt(np.bincount(self.owners, spread**2) / np.bincount(self.owners))
        self.factor = (1 / (spread + 0.1 * spread.mean() + 1e-3))[self.owners].astype(FLOAT)
        self.rows *= self.factor
        step = -(-len(inputs) // _MAX_TUNING_WINDOWS)
        tuning_results = [
            (
                *_tune_ridge(
                    _mix_parts(self.rows[::step].copy(), self.owners, part_weight), pool, step
                ),
                part_weight,
            )
            for part_weight in _PART_WEIGHTS
        ]
        _, self.penalty, self.sharpness, self.part_weight = min(tuning_results)
        _mix_parts(self.rows, self.owners, self.part_weight)


def _mix_parts(rows: Array, owners: Array, weight: float) -> Array:
    """Blend each column of the features `rows` with the mean of its filter's columns, in place.

    A filter has a column for each part of the window, and `owners` gives each column's filter. The
    result is weight × value + (1 − weight) × mean. This linear map is its own transpose.
    """
    order = np.argsort(owners, kind="stable")
    sizes = np.bincount(owners)
    filter_of_column = np.searchsorted(np.unique(owners), owners)
    sizes = sizes[sizes > 0]
    for block in np.array_split(rows, -(-len(rows) // 256)):
        sums = np.add.reduceat(block[:, order], sizes.cumsum() - sizes, axis=1)
        block[...] = (
            weight * block + (sums * ((1 - weight) / sizes).astype(FLOAT))[:, filter_of_column]
        )
    return rows


def _solve_dual(gram: Array, labels: Array, classes: int, penalty: float) -> Array:
    """Solve a class-balanced ridge regression in dual form; return each sample's coefficients."""
    # `gram` has the samples' dot products. Dividing by `unit`, their mean squared norm, makes the
    # penalty independent of the features' scale.
    unit = float(gram.diagonal().mean()) or 1.0
    system = gram / np.float64(unit) + 1  # the constant gives the intercept
    system[np.diag_indices(len(gram))] += penalty / balance_weights(labels)
    factors = cho_factor(system.T, overwrite_a=True, check_finite=False)
    return np.asarray(cho_solve(factors, np.eye(classes)[labels] - 1 / classes) / unit, FLOAT)


def _fit_ridge(x: Array, labels: Array, classes: int, penalty: float) -> tuple[Array, Array]:
    """Fit a class-balanced ridge classifier; return its weights [classes, features] and bias."""
    unit = float(np.einsum("ij,ij->", x, x, dtype=np.float64)) / len(x) or 1.0
    # Solve the smaller system: one equation for each sample, or one for each feature.
    if len(x) <= x.shape[1]:
        dual = _solve_dual(x @ x.T, labels, classes, penalty)
        return dual.T @ x, dual.sum(axis=0) * unit
    # Weighted least squares: scale each row by the root of its weight, and add an intercept column.
    root = np.sqrt(balance_weights(labels)).astype(FLOAT)[:, None]
    x = np.hstack([x * root, unit**0.5 * root])
    system = x.T @ x + penalty * unit * np.eye(x.shape[1])
    targets = (np.eye(classes, dtype=FLOAT)[labels] - 1 / classes) * root
    solved = np.linalg.solve(system, x.T @ targets).astype(FLOAT)
    return solved[:-1].T, solved[-1] * unit**0.5


def _tune_ridge(x: Array, pool: WindowPool, step: int) -> tuple[float, float, float]:
    """Cross-validate the ridge; return the best Brier score, its penalty and its logit scale.

    `x` has every `step`-th row of `pool`.
    """
    gram = x @ x.T
    labels = pool.labels[::step]
    classes = int(pool.labels.max()) + 1
    # Keep those rows of each fold that `x` has, and renumber them as rows of `x`.
    folds = [[side[side % step == 0] // step for side in fold] for fold in pool.folds]
    unit = gram.diagonal().mean()
    trials = []
    for penalty in _PENALTIES:
        scores = np.zeros((len(labels), classes))
        for training_rows, test_rows in (fold for fold in folds if len(fold[0])):
            dual = _solve_dual(
                gram[np.ix_(training_rows, training_rows)], labels[training_rows], classes, penalty
            )
            scores[test_rows] = (gram[np.ix_(test_rows, training_rows)] + unit) @ dual
        for sharpness in _LOGIT_SCALES.tolist():
            errors = ((softmax(sharpness * scores) - np.eye(classes)[labels]) ** 2).sum(axis=1)
            trials.append((float(errors @ balance_weights(labels)), penalty, sharpness))
    return min(trials)


def fit_filters(design: Design, pool: WindowPool, rows: Array, effort: float) -> Fitted:
    """Fit a ridge classifier on random convolution filters to the `rows` of `pool`.

    The less useful half of the filters is dropped repeatedly, until about `design.size` are left.
    `effort` is not used.
    """
    few = design.size <= _FEW_FILTERS
    key = "filters", str(design.features), design.int8, few
    features = pool.compute_once(key, lambda: _Features(design, few, pool))
    bank_count = len(features.banks)
    bank_size = len(features.banks[0].bias)
    # The filters to keep in each bank: a multiple of four, or all.
    filters_per_bank = min(max(design.size // bank_count // 4 * 4, 4), bank_size)
    labels = pool.labels[rows]
    # Each bank keeps equally many filters.
    kept_filters = np.arange(bank_count * bank_size).reshape(bank_count, bank_size)

    # `fit` reads `kept_filters` when it is called, so it follows the pruning in the loop below.
    def fit() -> tuple[Array, Array, Array]:
        columns = np.flatnonzero(np.isin(features.owners, kept_filters))
        x = features.rows[np.ix_(rows, columns)]
        return columns, *_fit_ridge(x, labels, design.outputs, features.penalty)

    while True:
        columns, weights, bias = pool.compute_once((key, rows.tobytes(), kept_filters.shape), fit)
        if kept_filters.shape[1] <= filters_per_bank or design.size >= MAX_FILTERS:
            break
        # A filter's importance is the sum of its squared weights in the ridge.
        importance = np.bincount(
            features.owners[columns], (weights**2).sum(axis=0), bank_count * bank_size
        )
        best = np.argsort(-importance[kept_filters], axis=1, kind="stable")[
            :, : max(kept_filters.shape[1] // 2, filters_per_bank)
        ]
        kept_filters = np.sort(np.take_along_axis(kept_filters, best, axis=1), axis=1)

    def write() -> TrainedModelFile:
        inputs = pool.inputs(design)
        banks = [
            bank.keep(bank_filters % bank_size)
            for bank, bank_filters in zip(features.banks, kept_filters, strict=True)
        ]
        graph, owners = _build_counts(banks, inputs.shape[1:])
        # Fold the blending, scaling and centring of the features into the dense layer.
        dense = _mix_parts(weights.copy(), owners, features.part_weight)
        dense *= features.factor[columns]
        offset = bias - dense @ features.mean[columns]
        sharpness = features.sharpness
        logits = add_dense(graph, graph.outputs[0], sharpness * dense, sharpness * offset)
        graph.outputs = [graph.add("SOFTMAX", logits, beta=1.0)]
        return write_graph(graph, features.scaler, inputs[rows] if design.int8 else None)

    return Fitted(
        lambda test_rows: features.rows[np.ix_(test_rows, columns)] @ weights.T + bias, write
    )
