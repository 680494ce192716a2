"""Ranks the channels of each prunable group by importance, so that the least useful go first.

A channel costs what the others cannot predict of it, weighted by how much an error in it matters.
A few measurements of each group then make the costs of different groups comparable.

A group is a set of channels that occur in the same tensors. The divergence is the distance of the
outputs from the original's. A layer's `key` is the number of its output tensor.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression import curvature, divergence
from tinymlaas.prepare.compression.channels import ChannelMap
from tinymlaas.prepare.compression.network import DEPTHWISE, Inputs, Network

# This share of the mean variance is added to a covariance's diagonal, so that it can be inverted.
_RIDGE = 1e-3
# In groups well above this size, several channels are removed at a time.
_ONE_BY_ONE_CHANNELS = 256
_MEASURED_SHARES = (0.3, 0.6, 0.85)  # shares of a group that are taken out
_TINY = 1e-12


@dataclass(frozen=True)
class ChannelRanking:
    """A group's channels, least important first, and the divergence after pruning each number."""

    order: Array
    divergence: Array


class _PruningErrorTracker:
    """Tracks the error that pruning a group's channels causes in one layer that reads them.

    A pruned channel is replaced by its linear prediction from the remaining ones.

    Pruning the layer's input column j costs F[j, j] / inverse(C)[j, j]. F is the Fisher information
    at the input, and C its covariance, so 1 / inverse(C)[j, j] is the variance that the other
    columns cannot predict. A channel costs the sum over its columns.
    """

    def __init__(self, key: int, channels: Array, statistics: curvature.Curvature) -> None:
        """Start from the layer's input statistics.

        `channels` maps each input column of the layer to its channel's index in the group, or to
        -1.
        """
        self.key = key
        self._column_channels = channels
        self._mean = statistics.mean[key].astype(FLOAT)
        covariance = statistics.covariance[key]
        ridge = _RIDGE * curvature.diagonal(covariance).mean() + _TINY
        # For a layer with very many inputs, the statistics hold only the diagonals of the matrices.
        self._full = covariance.ndim == 2
        self._covariance = covariance + ridge * (np.eye(len(channels)) if self._full else 1)
        self._precision = np.linalg.inv(self._covariance) if self._full else 1 / self._covariance
        # `_weight` is the Fisher information F, and `_left` marks the group's unpruned columns.
        self._weight = statistics.source[key].copy()
        self._left = channels >= 0

    def pruning_costs(self, count: int) -> Array:
        """Return the error that pruning each of the group's `count` channels next would add."""
        weight, precision = (
            curvature.diagonal(matrix)[self._left] for matrix in (self._weight, self._precision)
        )
        return np.bincount(self._column_channels[self._left], np.abs(weight / precision), count)

    def remove_channels(self, channels: Array) -> None:
        """Prune `channels`, passing their importance on to the channels that predict
        them.
        """
        columns = np.flatnonzero(np.isin(self._column_channels, channels))
        self._left[columns] = False
        if self._full:
            # With T = `transfer` and c the pruned columns, the precision becomes its Schur
            # complement, and F becomes F - Tᵀ F[c] - F[c]ᵀ T + Tᵀ F[c, c] T. `half_update` lets one
            # matrix product compute those three terms.
            block = np.ix_(columns, columns)
            transfer = np.linalg.solve(self._precision[block], self._precision[columns])
            half_update = self._weight[columns] - self._weight[block] @ transfer / 2
            self._weight -= np.concatenate([transfer, half_update]).T @ np.concatenate(
                [half_update, transfer]
            )
            self._precision -= self._precision[:, columns] @ transfer

    def make_predictor(self, channels: Array) -> _ChannelPredictor:
        """Return a function that replaces the pruned channels of the layer's input
        by predictions.
        """
        is_pruned = np.isin(self._column_channels, channels)
        mixing = np.diag(~is_pruned) if self._full else ~is_pruned
        if self._full:
            mixing = mixing.astype(FLOAT)
            kept_by_kept = np.ix_(~is_pruned, ~is_pruned)
            kept_by_pruned = np.ix_(~is_pruned, is_pruned)
            mixing[kept_by_pruned] = np.linalg.solve(
                self._covariance[kept_by_kept], self._covariance[kept_by_pruned]
            )
        return _ChannelPredictor(self._mean, mixing)


@dataclass(frozen=True)
class _ChannelPredictor:
    """Computes (x - mean) × mixing + mean, where `mixing` is a matrix or only its diagonal."""

    mean: Array
    mixing: Array

    def __call__(self, x: Array) -> Array:
        rows = x.reshape(-1, len(self.mean)) - self.mean
        mixed = rows @ self.mixing if self.mixing.ndim == 2 else rows * self.mixing
        return np.asarray(mixed + self.mean).reshape(x.shape)


def rank_channels(
    network: Network,
    channels: ChannelMap,
    parts: Sequence[divergence.DivergenceTerm],
    inputs: Inputs,
    probe: divergence.Probe,
) -> list[ChannelRanking]:
    """Rank the channels of each prunable group by how much removing them changes the outputs."""
    # For each layer that mixes channels, the channel number of each of its input columns.
    columns = {
        node.output: _shortest_repeating_run(channels.of[node.inputs[0]])
        for node in network.trainable
        if node.name != DEPTHWISE
    }
    periods = {key: len(numbers) for key, numbers in columns.items()}
    statistics = curvature.measure_curvature(network, parts, inputs, periods)
    rankings = []
    for group in channels.groups:
        index_in_group = np.full(channels.count, -1)
        index_in_group[group] = np.arange(len(group))
        readers = [
            _PruningErrorTracker(key, index_in_group[columns[key]], statistics)
            for key in statistics.source
            if (index_in_group[columns[key]] >= 0).any()
        ]
        order, curve = _greedy_order(readers, len(group))
        counts = sorted({int(share * len(group)) for share in _MEASURED_SHARES} - {0})
        # Measure the true divergence at a few points, and scale the predicted curve to match.
        ratios = [
            (
                probe.measure(network, {r.key: r.make_predictor(order[:count]) for r in readers})
                + _TINY
            )
            / (curve[count] + _TINY)
            for count in counts
        ]
        if counts:
            curve = curve * np.exp(np.interp(np.arange(len(curve)), counts, np.log(ratios)))
        rankings.append(ChannelRanking(group[order], np.maximum.accumulate(curve)))
    return rankings


def _shortest_repeating_run(numbers: Array) -> Array:
    """Return the shortest run of channels that `numbers` repeats, as a flattened image does."""
    for length in np.flatnonzero(numbers == numbers[0])[1:]:
        if not len(numbers) % length and (numbers.reshape(-1, length) == numbers[:length]).all():
            return numbers[:length]
    return numbers


def _greedy_order(readers: Sequence[_PruningErrorTracker], count: int) -> tuple[Array, Array]:
    """Order a group's channels greedily by pruning cost; also return the cumulative costs."""
    order = list[int]()
    costs = [0.0]
    # Each round updates whole matrices, so large groups take fewer rounds. A round removes at most
    # a sixteenth of the channels. The last channel is never removed.
    removed_per_round = max(count * count // _ONE_BY_ONE_CHANNELS**2, 1)
    removed_per_round = min(removed_per_round, max(count // 16, 1))
    while len(order) < count - 1:
        channel_costs = sum((reader.pruning_costs(count) for reader in readers), np.zeros(count))
        channel_costs[order] = np.inf
        cheapest = np.argsort(channel_costs, kind="stable")[
            : min(removed_per_round, count - 1 - len(order))
        ]
        for reader in readers:
            reader.remove_channels(cheapest)
        order += cheapest.tolist()
        costs += channel_costs[cheapest].tolist()
    return np.array([*order, *set(range(count)).difference(order)]), np.cumsum(costs)
