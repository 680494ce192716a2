"""Rescales channels to about the same size, without changing what the network computes.

All channels of an int8 tensor share one scale, so small ones would be rounded coarsely (Nagel et
al., "Data-free quantization through weight equalization and bias correction", 2019). Sizes are
measured here, on samples.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression import channels, running, weighted
from tinymlaas.prepare.compression.network import Inputs, Network

_RARE_RMS_SHARE = 0.03
"""A channel whose RMS is below this share of its peak may be far larger on other samples."""
_FEW_PEAKS = 3.0
"""So may one whose squares add up to fewer peaks than these, as in a dense layer."""
# Either kind is "rare", and is taken to have at least this share of the typical size.
_MIN_FRACTION_IF_RARE = 0.3
_MIN_FRACTION = 0.002
"""Of the typical size: no channel is taken to be smaller."""


def equalise(network: Network, inputs: Inputs) -> Network:
    """Return an equivalent network whose channels are rescaled to similar magnitudes."""
    # `channel_map.of` gives the channel numbers of each tensor. Its `groups` hold the channels that
    # may be rescaled; those of one group occur in the same tensors.
    channel_map = channels.trace_channels(network, scaling=True)
    # For each channel, over all tensors that have it: the sum of its mean squares, its peak, the
    # number of these tensors, and the sum of all its squared values.
    squares, peaks, counts, totals = np.zeros((4, channel_map.count))
    for value, moments in running.channel_moments(network, inputs).items():
        np.add.at(squares, channel_map.of[value], moments.square)
        np.add.at(counts, channel_map.of[value], 1)
        np.add.at(
            totals,
            channel_map.of[value],
            moments.square * network.channel_size(value) * len(inputs[0]),
        )
        np.maximum.at(peaks, channel_map.of[value], moments.peak)
    sizes = np.ones(channel_map.count, FLOAT)
    for group in channel_map.groups:
        # Weights round best with equal mean squares, and activations with equal peaks. So a
        # channel's size is the geometric mean of its RMS and its peak.
        rms = np.sqrt(squares[group] / counts[group])
        size = np.sqrt(rms * peaks[group])
        if size.any():
            typical = size[size > 0].mean()  # channels that never fire would lower the floors
            has_few_peaks = totals[group] / counts[group] <= _FEW_PEAKS * peaks[group] ** 2
            is_rare = has_few_peaks | (rms <= _RARE_RMS_SHARE * peaks[group])
            sizes[group] = np.maximum(
                size / typical, np.where(is_rare, _MIN_FRACTION_IF_RARE, _MIN_FRACTION)
            )
    # Each layer divides its output channels by their sizes, and undoes that for its inputs.
    nodes = []
    for node in network.trainable:
        input_sizes, output_sizes = (
            sizes[channel_map.of[node.inputs[0]]],
            sizes[channel_map.of[node.output]],
        )
        weights = (
            node.weight_array
            * weighted.broadcast_inputs(node, input_sizes)
            / weighted.broadcast_outputs(node, output_sizes)
        )
        nodes.append(replace(node, weights=weights, bias=node.bias_array / output_sizes))
    return network.replace_nodes(nodes)
