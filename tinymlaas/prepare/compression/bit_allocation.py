"""Divides the flash budget among the layers' weights, so that rounding changes the outputs least.

A layer's "level" is the coarseness of its rounding: the step over the RMS weight. Level 0 stands
for ordinary int8. Coarser weights take fewer bits once they are packed with a Huffman code. The
divergence is the distance of the outputs from the original's; see `divergence`.

This is rate-distortion optimisation by Lagrangian relaxation (Shoham and Gersho, "Efficient bit
allocation for an arbitrary set of quantizers", 1988). Each layer takes the level that minimises

    divergence(level) + price × bytes(level)

and bisection finds the lowest price at which all layers together fit the budget.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.weight_entropy import PACKABLE_BITS
from tinymlaas.prepare.compression import curvature, divergence, repair, rounding
from tinymlaas.prepare.compression.network import DEPTHWISE, Inputs, Network, Node
from tinymlaas.prepare.compression.rounding import QuantisationGrid
from tinymlaas.prepare.compression.writing import Ranges

# The coarsest level is 1.7. Halving the step costs a bit, and takes eight levels.
LEVELS = np.array([0.0, *(1.7 * 2.0 ** (-np.arange(48) / 8))[::-1]])
"""From int8 to under two bits a weight, in eighths of a bit."""
# The one rounding level at which the divergence of each layer is measured.
_PROBED_LEVEL = 0.5
_MAX_RESCALE_FACTOR = 0.48  # the fast kernels rescale their sums by less than a half
_ENTROPY_SAMPLE_WEIGHTS = 20_000  # weights of a layer that show its entropy
# The bytes that a packed layer needs beside its code words: a fixed part, and one for each channel.
_TABLE_BYTES = 110
_BYTES_PER_CHANNEL = 2


@dataclass(frozen=True)
class Allocation:
    """A rounding coarseness for each layer, with the total weight bytes and predicted
    output error.
    """

    # By the number of each layer's output tensor, which identifies a layer throughout this module.
    levels: dict[int, float]
    size: float
    divergence: float


@dataclass(frozen=True)
class RoundingCosts:
    """The bits per weight and the output divergence of each layer at each rounding level.

    The levels are those of `LEVELS`. `uses` counts for each layer the nodes that share its weights.
    """

    grids: Mapping[int, QuantisationGrid]
    bits: Array
    divergence: Array
    uses: Array

    @staticmethod
    def layer_bytes(weights: Array, outputs: Array, uses: Array, bits: Array) -> Array:
        """Return the flash bytes of each layer's packed weights, at each number of `bits` per
        weight.
        """
        # `weights` and `outputs` count each layer's weights and output channels.
        packed = weights[:, None] * bits / 8 + _TABLE_BYTES + _BYTES_PER_CHANNEL * outputs[:, None]
        # Weights are packed together with a layer's scales, so each use has its own copy.
        packed = np.minimum(packed, weights[:, None]) * uses[:, None]
        return np.asarray(np.where(bits < PACKABLE_BITS, packed, weights[:, None]))

    def allocate_bits(
        self, weights: Array, outputs: Array, room: float, unpacked: Container[int]
    ) -> Allocation:
        """Choose the rounding level of each layer that minimises divergence within `room` bytes.

        `weights` and `outputs` count each layer's weights and output channels. The layers in
        `unpacked` take 8 bits a weight at any level. If the weights cannot fit, the coarsest levels
        are chosen.
        """
        bits = np.where([[key in unpacked] for key in self.grids], 8, self.bits)
        sizes = self.layer_bytes(weights, outputs, self.uses, bits)
        layers = np.arange(len(weights))
        # Each layer minimises its divergence plus a price for each byte (a Lagrange multiplier).
        # Bisect the logarithm of that price for the lowest one at which the weights fit.
        log_price_low, log_price_high = -60.0, 20.0
        for _ in range(24):
            log_price = (log_price_low + log_price_high) / 2
            level_indices = np.argmin(self.divergence + np.exp(log_price) * sizes, axis=1)
            log_price_low, log_price_high = (
                (log_price, log_price_high)
                if sizes[layers, level_indices].sum() > room
                else (log_price_low, log_price)
            )
        level_indices = np.argmin(self.divergence + np.exp(log_price_high) * sizes, axis=1)
        return Allocation(
            dict(zip(self.grids, LEVELS[level_indices].tolist(), strict=True)),
            float(sizes[layers, level_indices].sum()),
            float(self.divergence[layers, level_indices].sum()),
        )


def build_quantisation_grids(
    network: Network, parts: Sequence[divergence.DivergenceTerm], inputs: Inputs, ranges: Ranges
) -> dict[int, QuantisationGrid]:
    """Return the quantisation grid (step sizes) of each layer with weights."""
    sensitivities = curvature.measure_curvature(network, parts, inputs).sums
    spans = {value: (high - low) or 1.0 for value, (low, high) in ranges.items()}
    return {
        node.output: QuantisationGrid.from_node(
            node,
            sensitivities.get(node.output),
            # The largest step: a kernel rescales by input scale × step / output scale.
            _MAX_RESCALE_FACTOR * spans[node.output] / spans[node.inputs[0]],
        )
        for node in network.trainable
    }


def measure_prices(
    network: Network, grids: Mapping[int, QuantisationGrid], inputs: Inputs, probe: divergence.Probe
) -> RoundingCosts:
    """Measure the size and output error of each layer's weights at each rounding level.

    Each layer is rounded alone at one level. Its divergence is extrapolated to the other levels by
    the square of the step.
    """
    rounders = {key: grid.make_rounder(_PROBED_LEVEL) for key, grid in grids.items()}
    bits = []
    losses = []
    for node, rounded_node in zip(
        network.trainable, repair.round_each(network, inputs, rounders), strict=True
    ):
        grid = grids[node.output]
        nearest_bits = [_weight_bits(node, grid.step_sizes(level)) for level in LEVELS]
        # The extra bits caused by error feedback, which passes rounding errors on to other weights.
        feedback_bits = rounding.huffman_bits(rounding.int8_weights(rounded_node)) - _weight_bits(
            node, rounded_node.steps
        )
        # Feedback adds noise of about a step's size, which finer grids hardly notice.
        bits.append(nearest_bits + max(feedback_bits, 0) * np.minimum(LEVELS / _PROBED_LEVEL, 1.5))
        squared_steps = [np.mean((grid.step_sizes(level) / grid.unit) ** 2) for level in LEVELS]
        stays_float = node.output in network.floats
        measured = (
            0.0 if stays_float else probe.measure(network.replace_nodes([rounded_node]))
        ) + 1e-12
        losses.append(
            measured * np.array(squared_steps) / np.mean((rounded_node.steps / grid.unit) ** 2)
        )
    return RoundingCosts(grids, np.array(bits), np.array(losses), network.weight_uses)


def _weight_bits(node: Node, steps: Array | None) -> float:
    """Estimate the Huffman-coded bits per weight if `node` is rounded to the nearest of `steps`."""
    if node.name != DEPTHWISE:
        # A large layer is sampled, at an interval that is made odd.
        sample_interval = node.weight_array.size // _ENTROPY_SAMPLE_WEIGHTS | 1
        node = replace(
            node, weights=node.weight_array.reshape(len(node.bias_array), -1)[:, ::sample_interval]
        )
    return rounding.huffman_bits(rounding.int8_weights(replace(node, steps=steps)))
