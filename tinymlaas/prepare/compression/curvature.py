"""Measures how much an error in each channel matters: the Fisher information, layer by layer.

It is a Monte Carlo estimate, F = mean(g gᵀ) over the samples. Each g is backpropagated from a
random gradient at the outputs, whose covariance is the divergence's curvature.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import divergence, running
from tinymlaas.prepare.compression.network import DEPTHWISE, Inputs, Network

MAX_FULL_MATRIX_CHANNELS = 2048
"""Of more channels than these no matrix is made, only its diagonal."""


@dataclass(frozen=True)
class Curvature:
    """Statistics that say how sensitive a network's outputs are to errors in each layer.

    For each node with weights, `sums` and `source` are the second moments of the gradient over its
    output and input channels. `mean` and `covariance` describe its input.
    """

    sums: dict[int, Array]
    source: dict[int, Array]
    mean: dict[int, Array]
    covariance: dict[int, Array]


def measure_curvature(
    network: Network,
    parts: Sequence[divergence.DivergenceTerm],
    inputs: Inputs,
    periods: dict[int, int] | None = None,
) -> Curvature:
    """Measure each layer's sensitivity to errors (Fisher information) on the samples `inputs`.

    `parts` are the terms of the divergence, one for each tensor at which outputs are compared.
    Input statistics are gathered only for the nodes in `periods`, which gives their channel counts.
    A node is identified by the number of its output tensor.
    """
    statistics = Curvature({}, {}, {}, {})
    generator = np.random.default_rng(0)
    count = len(inputs[0])

    def add(table: dict[int, Array], key: int, part: Array) -> None:
        table[key] = table.get(key, 0) + part.astype(np.float64)

    for batch in running.batches(network, inputs):
        tape = running.Tape()
        values = running.forward(network, batch, tape)
        # The gradients from which backpropagation starts, by tensor number.
        seeds = running.Values()
        for part in parts:
            add(seeds, part.head.value, part.random_gradient(values[part.head.value], generator))
        seeds = {value: seed.astype(np.float32) for value, seed in seeds.items()}
        for gradient in running.backward(network, values, tape, seeds):
            node = gradient.node
            key = gradient.node.output
            # `gradient.sums` is the gradient before the layer's activation function, and
            # `gradient.source` that at its input. Shared weights count for their `owner`.
            sums = gradient.sums.reshape(-1, len(node.bias_array))
            are_channels_independent = node.name == DEPTHWISE or node.groups > 1
            add(
                statistics.sums,
                key if node.owner is None else node.owner,
                _moments(sums, apart=are_channels_independent) / count,
            )
            if periods and key in periods and gradient.source is not None:
                add(
                    statistics.source,
                    key,
                    _moments(gradient.source.reshape(-1, periods[key])) / count,
                )
                rows = values[node.inputs[0]].reshape(-1, periods[key])
                row_weight = len(batch[0]) / count / len(rows)
                batch_mean = rows.mean(axis=0, dtype=np.float64)
                add(statistics.mean, key, batch_mean * len(rows) * row_weight)
                # Centring keeps float32 products accurate. The mean is added back in float64.
                centred_moments = _moments(rows - batch_mean.astype(np.float32))
                add(
                    statistics.covariance,
                    key,
                    (centred_moments + _moments(batch_mean[None]) * len(rows)) * row_weight,
                )
    # So far `covariance` holds the second moments. Subtracting the mean's square centres them.
    for key, mean in statistics.mean.items():
        statistics.covariance[key] -= _moments(mean[None])
    return statistics


def _moments(rows: Array, *, apart: bool = False) -> Array:
    """Return the sums of products of the columns of `rows`.

    Only the diagonal is returned if the channels are independent (`apart`), or too many.
    """
    if apart or rows.shape[1] > MAX_FULL_MATRIX_CHANNELS:
        return np.asarray(np.einsum("ij,ij->j", rows, rows))
    return np.asarray(rows.T @ rows)


def diagonal(moments: Array) -> Array:
    """Return the diagonal of a second-moment matrix, which may be stored as only its diagonal."""
    return moments if moments.ndim == 1 else np.diag(moments)
